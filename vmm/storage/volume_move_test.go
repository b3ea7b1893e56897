package storage

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// export hands a volume over, and returns its stream.
func (s *volumeFixture) export(desired *logv1.DesiredVolume) *bytes.Buffer {
	s.t.Helper()
	leaving, err := s.HandOver(&logv1.Assignment{Volumes: volumeMount(desired, false)})
	mustSucceed(s.t, err)

	stream := new(bytes.Buffer)
	mustSucceed(s.t, s.Export(s.t.Context(), leaving[0], false, stream, func() error { return nil }))
	return stream
}

func TestMovedVolumeIsCompleteOrAbsent(t *testing.T) {
	for name, c := range map[string]struct {
		format logv1.VolumeFormat
		fill   Fill
		file   string // in the volume
		prefix string
	}{
		"raw": {rawFormat, fillWith("data"), "", "data"},
		"directory": {directoryFormat, func(_ System, path string) error {
			return errors.Join(FillDirectory(Linux, path), fillWith("data")(Linux, filepath.Join(path, "file")))
		}, "file", "data"},
	} {
		t.Run(name, func(t *testing.T) {
			source := newVolumeFixture(t, t.TempDir())
			target := newVolumeFixture(t, t.TempDir())
			desired := ownVolume(c.format, 5)
			arriving := arrivingVolume(desired, 9, false)
			mustSucceed(t, source.Create(desired, c.fill))
			stream := source.export(desired).Bytes()

			for _, length := range []int{0, len(stream) / 2, len(stream) - 1} {
				if err := target.Import(arriving, bytes.NewReader(stream[:length]), nil); err == nil || target.Has(desired.Uid) {
					t.Fatalf("%d of %d bytes are accepted: %v", length, len(stream), err)
				}
			}

			mustSucceed(t, target.Import(arriving, bytes.NewReader(stream), nil))
			wantFilePrefix(t, filepath.Join(target.DiskPath(desired.Uid), c.file), c.prefix)
			if r := target.reportOf(desired.Uid); !r.Arriving || r.Label.LastWriteEpoch != nil {
				t.Errorf("before the switch, the volume is %v", r)
			}
		})
	}
}

func TestOnlyAVolumeThatHasNeverExistedMovesWithoutAFile(t *testing.T) {
	source := newVolumeFixture(t, t.TempDir())
	target := newVolumeFixture(t, t.TempDir())
	desired := ownVolume(rawFormat, 5)
	arriving := arrivingVolume(desired, 9, false)
	if err := target.Import(arriving, source.export(desired), nil); err != nil || target.Has(desired.Uid) {
		t.Errorf("the move has failed, or has created a blank disk: %v", err)
	}

	arriving.Created = true
	if err := target.Import(arriving, source.export(desired), nil); !errors.Is(err, ErrTransfer) {
		t.Errorf("the target of a lost volume returns %v", err)
	}

	desired.Created = true
	if _, err := source.HandOver(&logv1.Assignment{Volumes: volumeMount(desired, false)}); !errors.Is(err, ErrMissing) {
		t.Errorf("the source of a lost volume returns %v", err)
	}
}

func TestMoveThatEndsDuringTheTransferLeavesNothing(t *testing.T) {
	source := newVolumeFixture(t, t.TempDir())
	target := newVolumeFixture(t, t.TempDir())
	desired := ownVolume(rawFormat, 5)
	mustSucceed(t, source.Create(desired, fillWith("data")))
	stream := source.export(desired)

	r, w := io.Pipe()
	go func() {
		w.Write(stream.Next(stream.Len() - 1))
		target.SetDesired(nil, 12)
		w.Write(stream.Bytes())
	}()
	mustSucceed(t, target.Import(arrivingVolume(desired, 9, false), r, nil))

	if target.Has(desired.Uid) {
		t.Error("the arriving copy remains")
	}
}
