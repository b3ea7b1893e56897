package templates

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"
)

func newTestStore(t *testing.T, sealed bool) (*Store, Recipe) {
	s := NewStore(t.TempDir()+"/templates", slog.New(slog.DiscardHandler))
	t.Cleanup(func() { s.unloadAll(nil) })
	r := Recipe{Name: strings.Repeat("a", 32), Sealed: sealed, SecondAt: 1 << 20, Boot: func(_ context.Context, memory Parts) ([]byte, error) {
		_, firstErr := memory[0].WriteString("memory")
		_, secondErr := memory[1].WriteString("second")
		return []byte("state"), errors.Join(firstErr, secondErr, memory[1].Truncate(1<<20))
	}}
	if err := s.create(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	return s, r
}

func TestOpenTemplateSurvivesItsDeletion(t *testing.T) {
	for _, sealed := range []bool{false, true} {
		s, r := newTestStore(t, sealed)
		open := s.Open(t.Context(), r)
		defer open.Close()
		os.Chtimes(s.pathOf(r.Name), time.Time{}, time.Unix(1, 0))
		s.deleteUnused()
		if first := s.Open(t.Context(), r); first != nil || s.Open(t.Context(), r) != nil || len(s.wanted) != 1 {
			t.Errorf("an unused template was kept, or queued %d times", len(s.wanted))
		}
		if memory, err := os.ReadFile(open.Memory[0].Path); !bytes.HasPrefix(memory, []byte("memory")) || string(open.State) != "state" {
			t.Errorf("memory %.10q, state %q: %v", memory, open.State, err)
		}
	}
}

func TestTemplateOfRunningVMDoesNotExpire(t *testing.T) {
	s, r := newTestStore(t, false)
	os.Chtimes(s.pathOf(r.Name), time.Time{}, time.Unix(1, 0))

	s.markUsed(map[string]bool{r.Name: true})
	s.deleteUnused()

	if _, err := os.Stat(s.pathOf(r.Name)); err != nil {
		t.Errorf("the template was deleted: %v", err)
	}
}

func TestSecondPartIsWhereTheHypervisorMapsIt(t *testing.T) {
	for sealed, offset := range map[bool]int{true: 0, false: 1 << 20} {
		s, r := newTestStore(t, sealed)
		open := s.Open(t.Context(), r)
		defer open.Close()

		second, err := os.ReadFile(open.Memory[1].Path)
		if err != nil || len(second) < offset+1<<20 || !bytes.HasPrefix(second[offset:], []byte("second")) {
			t.Errorf("with sealed=%t, the file has %d bytes, and lacks the part at %d: %v", sealed, len(second), offset, err)
		}
	}
}

func TestDamagedTemplateIsReplaced(t *testing.T) {
	for _, at := range []int64{0, 1 << 19, 1 << 20, 2 << 20, 2<<20 + 6, 3 << 20} {
		s, r := newTestStore(t, true)
		os.Chmod(s.pathOf(r.Name), 0o600)
		f, _ := os.OpenFile(s.pathOf(r.Name), os.O_WRONLY, 0)
		f.WriteAt([]byte("x"), at)
		f.Close()
		if s.Open(t.Context(), r) != nil {
			t.Fatalf("a change at %d was not noticed", at)
		}
		if err := s.create(t.Context(), <-s.wanted); err != nil || s.Open(t.Context(), r) == nil {
			t.Errorf("no new template: %v", err)
		}
	}
}

func TestInterruptedCreationLeavesNoFile(t *testing.T) {
	s, r := newTestStore(t, false)
	s.Discard(r.Name)
	if s.Open(t.Context(), r) != nil || len(s.wanted) != 0 {
		t.Error("a discarded template is used, or created again at once")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // the guest ignores this, so the write of the file fails
	err := s.create(ctx, r)
	if left, _ := os.ReadDir(s.dir); err == nil || len(left) != 1 { // the lock
		t.Errorf("error %v, files %v", err, left)
	}
}

func TestDirectoryOfOtherUsersIsRefused(t *testing.T) {
	s, r := newTestStore(t, false)
	os.Chmod(s.dir, 0o770)
	if s.Open(t.Context(), r) != nil || s.create(t.Context(), r) == nil {
		t.Error("the directory is used")
	}
}

func TestDelayGrowsWithEachDiscardedTemplate(t *testing.T) {
	s, r := newTestStore(t, false)
	for _, want := range []time.Duration{retryDelay, 2 * retryDelay, 4 * retryDelay} {
		clear(s.blocked)
		before := time.Now()
		s.Discard(r.Name)
		s.Discard(r.Name)
		if until := s.blocked[r.Name]; until.Sub(before) < want || time.Until(until) > want {
			t.Errorf("the delay is %v, want %v", until.Sub(before), want)
		}
	}
}

func TestLoadedTemplateIsReplacedAfterItsFileHasShrunk(t *testing.T) {
	s, r := newTestStore(t, false)
	s.Open(t.Context(), r).Close()

	path := s.pathOf(r.Name)
	if err := errors.Join(os.Chmod(path, 0o600), os.Truncate(path, 1<<19)); err != nil {
		t.Fatal(err)
	}
	if s.Open(t.Context(), r) != nil || len(s.wanted) != 1 {
		t.Error("the template is used, or is not created again")
	}
}
