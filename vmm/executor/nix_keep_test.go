package executor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/nix"
)

// Fetch creates a path, unless the function before fails.
func (s *fakeNix) Fetch(ctx context.Context, holder, path string, addresses []string) error {
	s.mu.Lock()
	before := s.before
	s.mu.Unlock()
	if before != nil {
		if err := before(ctx, nix.Request{UID: holder, Want: &logv1.Runner{StorePath: path}, Addresses: addresses}); err != nil {
			return err
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.held[holder] = map[string]bool{path: true}
	return os.MkdirAll(path, 0o755)
}

// awaitRoots waits until the newest report is that of a list, and lacks exactly some paths. Each is its base name, and "failed" if it has an error.
func (b *bench) awaitRoots(revision uint64, want ...string) {
	b.t.Helper()
	b.awaitObserved(fmt.Sprint("the missing roots ", want), func(vmm.Observed) bool {
		var newest *logv1.RootReport
		b.mu.Lock()
		for _, o := range b.seen {
			newest = cmp.Or(o.Roots, newest)
		}
		b.mu.Unlock()

		var got []string
		for _, missing := range newest.GetMissing() {
			name := filepath.Base(missing.StorePath)
			if missing.Error != "" {
				name += " failed"
			}
			got = append(got, name)
		}
		return newest.GetRevision() == revision && slices.Equal(got, want)
	})
}

func (b *bench) listRoots(s *fakeNix, revision uint64, names ...string) {
	action := vmm.Action{Verb: vmm.ReconcileRoots, Revision: revision}
	for _, name := range names {
		action.Roots = append(action.Roots, &logv1.DesiredRoot{StorePath: filepath.Join(s.dir, name), Addresses: []string{"n2:1"}})
	}
	b.sendAction(action)
}

func (s *fakeNix) setBefore(before func(context.Context, nix.Request) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.before = before
}

func TestListedRootsAreFetchedRepairedAndReleased(t *testing.T) {
	interval := rootCheckInterval
	t.Cleanup(func() { rootCheckInterval = interval })
	rootCheckInterval = 20 * time.Millisecond
	b, s := nixBench(t)

	s.setBefore(func(_ context.Context, request nix.Request) error {
		if filepath.Base(request.Want.StorePath) == "two" {
			return errors.New("no route")
		}
		return nil
	})
	b.listRoots(s, 1, "one", "two")
	b.awaitRoots(1, "two failed")
	s.setBefore(nil)
	b.awaitRoots(1)

	// The next daemon keeps the roots. It notices a loss without a new list.
	b.reopenHost()
	wantRoots := func(count int) {
		t.Helper()
		if roots := s.Roots(); len(roots) != count {
			t.Fatalf("the roots are %v, want %d", roots, count)
		}
	}
	wantRoots(2)
	b.listRoots(s, 2, "one", "two")
	b.awaitRoots(2)
	s.setBefore(func(context.Context, nix.Request) error { return errors.New("no route") })
	if err := s.SetRoots(keptHolder(filepath.Join(s.dir, "one"))); err != nil {
		t.Fatal(err)
	}
	b.awaitRoots(2, "one failed")
	s.setBefore(nil)
	b.awaitRoots(2)
	wantRoots(2)

	b.listRoots(s, 3, "two")
	b.awaitRoots(3)
	wantRoots(1)
}

func TestNewListCancelsOnlyTheCopiesThatItDrops(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	finish := make(chan struct{})
	cancelled := make(chan string, 4)
	s.setBefore(func(ctx context.Context, request nix.Request) error {
		select {
		case <-finish:
			return nil
		case <-ctx.Done():
			cancelled <- filepath.Base(request.Want.StorePath)
			return ctx.Err()
		}
	})

	b.listRoots(s, 1, "dropped", "kept")
	b.awaitRoots(1, "dropped", "kept")
	b.listRoots(s, 2, "kept")
	if name := <-cancelled; name != "dropped" {
		t.Errorf("the copy of %s was cancelled", name)
	}

	b.awaitRoots(2, "kept")
	close(finish)
	b.awaitRoots(2)
	if len(cancelled) > 0 {
		t.Errorf("the copy of %s was cancelled too", <-cancelled)
	}
}
