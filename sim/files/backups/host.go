package backups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/memrestic"
	"github.com/blixard/blixard/sim/seed/chance"
)

// This file has the disks of the host, and sends them to a server.

func zeros(length int) string { return strings.Repeat("\x00", length) }

// contentOf returns the content of a disk, which begins with some data. A few disks have more than one group of pieces.
func (t *trial) contentOf(uid string) string {
	if t.disks[uid] == "" {
		t.disks[uid] = zeros(chance.Pick(t.Random, 1, 8, 20, 20, 48, 48, 61, 1002*pieceBytes))
		for range t.Random.IntN(5) {
			t.writeTo(uid)
		}
	}
	return t.disks[uid]
}

// usedDisks returns the uids of the shares, and of the volumes that still exist.
func (t *trial) usedDisks() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.disks)), func(uid string) bool { return !isShare(uid) && t.state.VolumeByUID(uid) == nil })
}

func (t *trial) write() {
	for _, uid := range t.usedDisks() {
		for range chance.Pick(t.Random, 0, 0, 1, 3) {
			t.writeTo(uid)
		}
	}
}

// writeTo replaces a piece with zeros, with data that other pieces have too, or with unique data.
func (t *trial) writeTo(uid string) {
	content := []byte(t.disks[uid])
	count := (len(content) + pieceBytes - 1) / pieceBytes
	number := t.Random.IntN(min(count, 8))
	if t.Random.IntN(2) == 0 {
		number = count - 1 - number
	}

	unique := fmt.Sprintf("%08x", t.Random.Uint32())
	copy(content[number*pieceBytes:], chance.Pick(t.Random, zeros(pieceBytes), "the same", unique, unique))
	t.disks[uid] = string(content)
	t.Tracef("a guest writes the piece %d of %s", number, uid)
}

// resize grows a volume, or gives the archive of a share another size.
func (t *trial) resize() {
	uids := t.usedDisks()
	if len(uids) == 0 {
		return
	}

	uid := chance.Pick(t.Random, uids...)
	if isShare(uid) && t.Random.IntN(2) == 0 {
		t.disks[uid] = t.disks[uid][:1+t.Random.IntN(len(t.disks[uid]))]
	} else {
		t.disks[uid] += zeros(chance.Pick(t.Random, 1, pieceBytes, 19))
	}
	t.Tracef("%s has %d bytes", uid, len(t.disks[uid]))
}

func (t *trial) loseTracking() {
	t.Trace("the host forgets what has changed")
	clear(t.captures)
}

// source implements backup.Hosts, backup.Images and backup.Keyring for the backup that a process is saving.
type source struct{ *process }

func (s source) CaptureDisks(_ context.Context, _ *logv1.Node, req *hostv1.CaptureDisksRequest, receive func(*hostv1.CaptureDisksResponse) error) error {
	if err := s.pause("capture", memrestic.Starting); err != nil {
		return err
	}

	// The guests may write while the pieces are under way.
	messages := []*hostv1.CaptureDisksResponse{{Part: &hostv1.CaptureDisksResponse_Moment{Moment: &hostv1.CaptureMoment{}}}}
	for _, wanted := range req.Volumes {
		messages = append(messages, s.capture(wanted, req.ReadAll)...)
	}

	for i, message := range messages {
		if i == len(messages)/2 {
			if err := s.pause("capture", memrestic.Working); err != nil {
				return err
			}
		}
		if err := receive(message); err != nil {
			return err
		}
	}
	return s.pause("capture", memrestic.Ending)
}

// capture returns the messages for one volume, and notes its content for the judge.
func (s source) capture(wanted *hostv1.CaptureVolume, readAll bool) []*hostv1.CaptureDisksResponse {
	volume := &hostv1.CapturedVolume{Uid: wanted.Uid}
	messages := []*hostv1.CaptureDisksResponse{{Part: &hostv1.CaptureDisksResponse_Volume{Volume: volume}}}
	if wanted.Share != nil && chance.Occurs(s.Random, s.rates.skip) {
		s.Trace("the host skips " + wanted.Uid)
		volume.WhySkipped = "a file is unreadable"
		delete(s.saving.contents, wanted.Uid)
		return messages
	}

	content := s.contentOf(wanted.Uid)
	s.saving.contents[wanted.Uid] = content
	volume.Bytes = uint64(len(content))
	volume.Token = fmt.Sprint(s.Random.Uint64())
	s.captures[volume.Token] = content

	parent := s.captures[wanted.ParentToken]
	volume.Tracked = wanted.Share == nil && len(parent) == len(content)
	for start := 0; start < len(content); start += pieceBytes {
		number := uint64(start / pieceBytes)
		data := content[start:min(start+pieceBytes, len(content))]
		if volume.Tracked && data != parent[start:][:len(data)] {
			(*hostv1.PieceSet)(&volume.Changed).Add(number)
		}

		if strings.Trim(data, "\x00") != "" && (readAll || !volume.IsUnchanged(number)) {
			piece := &hostv1.CapturedPiece{Index: number, Data: []byte(data)}
			messages = append(messages, &hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Piece{Piece: piece}})
		}
	}
	return messages
}

func (s source) CopyClosure(_ context.Context, _ *logv1.Node, storePath string, w io.Writer) error {
	export := exportOf(storePath)
	if _, err := io.WriteString(w, export[:10]); err != nil {
		return err
	}
	if err := s.pause("export", memrestic.Working); err != nil {
		return err
	}
	_, err := io.WriteString(w, export[10:])
	return err
}

func (source) Retrieve(context.Context, *cluster.State, *logv1.ArtifactRecord, ...uint64) error {
	return errors.New("no other node has the image")
}

func (s source) Has(string) (size uint64, ok bool) {
	return 0, !chance.Occurs(s.Random, s.rates.skip/4)
}

func (source) Open(_ context.Context, digest string) (io.ReadSeekCloser, error) {
	return imageFile{strings.NewReader(imageWith(digest))}, nil
}

func (source) Secrets() ([]string, error) { return []string{keyringLine}, nil }

const keyringLine = "the-key"

func imageWith(digest string) string {
	return images[slices.IndexFunc(images, func(image string) bool { return digestOf(image) == digest })]
}

type imageFile struct{ *strings.Reader }

func (imageFile) Close() error { return nil }
