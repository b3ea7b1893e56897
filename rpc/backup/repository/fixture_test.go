package repository

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A disk has one character for each piece. A letter stands for random data that are always the same, and a dot for
// zeros. An underscore is a piece that the host reports as unchanged. The last piece is shorter than the others.
type disk string

func (d disk) bytes() []byte {
	content := make([]byte, len(d)*PieceBytes)
	for i, letter := range []byte(d) {
		if letter != '.' {
			rand.NewChaCha8([32]byte{letter}).Read(content[i*PieceBytes:][:PieceBytes])
		}
	}
	return content[:len(content)-1000]
}

// fixture is a repository of real restic.
type fixture struct {
	*Repository
	t      *testing.T
	target backuptest.Target
	// piecesPerRound replaces the size of the staging directory, unless it is 0.
	piecesPerRound int
	// addedBytes is the result of the last write.
	addedBytes uint64
}

// open opens a repository with an empty cache, as another server would.
func open(t *testing.T, target backuptest.Target) *fixture {
	t.Helper()
	r, err := Open(Config{Target: target.Location, Credentials: target.Credentials, Dir: filepath.Join(t.TempDir(), "with space, and comma")})
	must(t, err)
	t.Cleanup(func() { r.Close() })
	return &fixture{Repository: r, t: t, target: target}
}

func create(t *testing.T, target backuptest.Target) *fixture {
	t.Helper()
	f := open(t, target)
	_, _, err := f.Init(t.Context())
	must(t, err)
	return f
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCause(t *testing.T, err, cause error) {
	t.Helper()
	t.Log(err)
	if !errors.Is(err, cause) || restic.Advice(err) == "" {
		t.Errorf("got the error %v, want %q with advice", err, cause)
	}
}

func (f *fixture) tryWrite(d disk, parent *logv1.SavedVolume) (_ *logv1.SavedVolume, err error) {
	ctx := f.t.Context()
	data := d.bytes()
	content := Content{Name: "data", Bytes: uint64(len(data))}
	if parent != nil {
		content.Parent, err = f.ReadIndex(ctx, parent)
		if err != nil {
			return nil, err
		}
	}
	if bytes.ContainsRune([]byte(d), '_') {
		content.IsUnchanged = func(number uint64) bool { return d[number] == '_' }
	}

	w, err := f.WriteVolume(content)
	if err != nil {
		return nil, err
	}
	defer w.Close()
	if f.piecesPerRound > 0 {
		w.staging.maxFresh = f.piecesPerRound
	}

	for i, letter := range d {
		if letter == '.' || letter == '_' {
			continue
		}
		if err := w.Write(ctx, uint64(i), data[i*PieceBytes:min(len(data), (i+1)*PieceBytes)]); err != nil {
			return nil, err
		}
		if used := hostfs.Usage(vfs.OS, w.staging.dir); used > int64(w.staging.maxFresh)*PieceBytes {
			f.t.Errorf("the staging directory for %d pieces uses %d bytes", w.staging.maxFresh, used)
		}
	}

	index, addedBytes, err := w.Finish(ctx)
	if err != nil {
		return nil, err
	}
	f.addedBytes = addedBytes
	saved := &logv1.SavedVolume{Uid: "1-7", Name: "data"}
	index.Describe(saved)
	return saved, nil
}

func (f *fixture) write(d disk, parent *logv1.SavedVolume) *logv1.SavedVolume {
	f.t.Helper()
	saved, err := f.tryWrite(d, parent)
	must(f.t, err)
	return saved
}

// backUp writes a manifest, and returns its id.
func (f *fixture) backUp(volume *logv1.SavedVolume, images ...string) string {
	f.t.Helper()
	summary := &logv1.BackupSummary{
		Kind:    logv1.SubjectKind_SUBJECT_KIND_VM,
		Name:    "db",
		Time:    timestamppb.Now(),
		Volumes: []*logv1.SavedVolume{volume},
		Images:  images,
	}
	must(f.t, f.Commit(f.t.Context(), &logv1.BackupManifest{Summary: summary}))
	return summary.Id
}

// read returns as soon as the end arrives, because a host may commit the data then.
func (f *fixture) read(volume *logv1.SavedVolume) (content []byte, err error) {
	reader := f.OpenVolume(f.t.Context(), volume)
	defer reader.Close()
	for {
		part, err := reader.Next()
		switch {
		case err != nil:
			return nil, err
		case part.GetHeader() != nil:
			content = make([]byte, part.GetHeader().Bytes)
		case part.GetChunk() != nil:
			copy(content[part.GetChunk().Offset:], part.GetChunk().Data)
		default:
			if _, err := reader.Next(); err != io.EOF || reader.Progress() != volume.DataBytes {
				f.t.Errorf("after the end: %v, and %d of %d bytes are read", err, reader.Progress(), volume.DataBytes)
			}
			return content, nil
		}
	}
}

func (f *fixture) wantContent(volume *logv1.SavedVolume, want disk) {
	f.t.Helper()
	got, err := f.read(volume)
	must(f.t, err)
	if !bytes.Equal(got, want.bytes()) {
		f.t.Errorf("the %d bytes of the volume are not %s", len(got), want)
	}
}

func (f *fixture) list() *Listing {
	f.t.Helper()
	listing, err := f.List(f.t.Context())
	must(f.t, err)
	return listing
}

func (f *fixture) prune(forget ...string) error {
	return f.Prune(f.t.Context(), f.list(), forget, time.Now(), holdsLock)
}

func holdsLock() error { return nil }
