package blockserver

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/storage/overwrite"
)

// For a backup, a session keeps the content that its disk has at one moment in a scratch file: see package overwrite.
//
// command.Capture passes that file and a socket. The first request on the socket fixes the content, and holds back the
// guest's writes until the second request. So the daemon can fix all disks of a VM at one moment. Each later request
// asks whether the capture is still valid. The capture ends with the socket, and so with the daemon.

// maxHold is how long a guest waits for a daemon that has stalled between the first two requests.
const maxHold = 5 * time.Second

type captureRequest struct {
	ParentToken string `json:"parentToken,omitempty"`
}

type captureReply struct {
	Error string `json:"error,omitempty"`
	// The other fields are only in the first reply, and as in hostv1.CapturedVolume.
	Bytes   uint64          `json:"bytes,omitempty"`
	Token   string          `json:"token,omitempty"`
	Tracked bool            `json:"tracked,omitempty"`
	Changed hostv1.PieceSet `json:"changed,omitempty"`
}

// watchedFile is the copy of a session. All writes pass through it, including repairs. session.mu guards it.
type watchedFile struct {
	*copyFile
	changes *changeLog // nil before the first capture
	keeper  *keeper    // nil without a valid capture
}

func (f *watchedFile) Write(offset, length uint64, data []byte) error {
	if f.changes != nil {
		f.changes.record(offset, length)
	}
	if f.keeper != nil {
		if err := f.save(offset, length); err != nil {
			f.endCapture(f.keeper, err) // the guest continues
		}
	}
	return f.copyFile.Write(offset, length, data)
}

func (f *watchedFile) save(offset, length uint64) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	return f.keeper.Save(f.disk, int64(offset), int64(length))
}

// endCapture makes a capture invalid, unless it is nil or has ended already.
func (f *watchedFile) endCapture(k *keeper, why error) {
	if k != nil && f.keeper == k {
		f.keeper = nil
		k.err = why
		_ = k.Scratch.Truncate(0) // the guest's next write may need the space
	}
}

func (f *watchedFile) holdsWrites() bool { return f.keeper != nil && f.keeper.isHolding }

// keeper is a session's side of one capture.
type keeper struct {
	overwrite.Saver
	isHolding bool
	err       error // why the capture has ended
}

// changeLog records which pieces were written since each capture of a session. A token is the id and the number of a
// capture, so it means nothing to any other session.
type changeLog struct {
	id       string
	captures uint32
	// lastWrites has for each piece the value of captures at its last write.
	lastWrites []uint32
}

func newChangeLog(size uint64) *changeLog {
	pieces := (size + hostv1.PieceBytes - 1) / hostv1.PieceBytes
	return &changeLog{id: "session-" + rand.Text() + "-", lastWrites: make([]uint32, pieces)}
}

func (l *changeLog) record(offset, length uint64) {
	end := min(offset+length, uint64(len(l.lastWrites))*hostv1.PieceBytes)
	for piece := offset / hostv1.PieceBytes; piece*hostv1.PieceBytes < end; piece++ {
		l.lastWrites[piece] = l.captures
	}
}

func (l *changeLog) newToken() string {
	l.captures++
	return fmt.Sprint(l.id, l.captures)
}

// since returns the pieces that were written after the capture with a token, if that was one of this session.
func (l *changeLog) since(token string) (changed hostv1.PieceSet, isTracked bool) {
	digits, isOwn := strings.CutPrefix(token, l.id)
	capture, err := strconv.ParseUint(digits, 10, 32)
	if !isOwn || err != nil {
		return nil, false
	}

	for piece, lastWrite := range l.lastWrites {
		if lastWrite >= uint32(capture) {
			changed.Add(uint64(piece))
		}
	}
	return changed, true
}

var errSessionEnded = errors.New("the VM has stopped, or has moved to another host")

// serveCapture answers the requests of one capture, and closes both files.
func (s *session) serveCapture(socket, scratch *os.File) {
	k := &keeper{Saver: overwrite.Saver{Scratch: scratch}}
	defer socket.Close()
	defer scratch.Close()
	defer s.with(func() { s.watched.endCapture(k, os.ErrClosed) })

	requests := json.NewDecoder(socket)
	for isFirst := true; ; isFirst = false {
		var request captureRequest
		if requests.Decode(&request) != nil {
			return
		}

		var reply captureReply
		s.with(func() {
			k.isHolding = isFirst
			switch {
			case s.isEnded: // another process may write to the file from now on
				reply.Error = errSessionEnded.Error()
			case isFirst:
				reply = s.beginCapture(k, request.ParentToken)
			case k.err != nil:
				reply.Error = k.err.Error()
			}
		})
		if json.NewEncoder(socket).Encode(reply) != nil {
			return
		}
	}
}

// beginCapture makes the present the moment of a capture. The caller holds mu.
func (s *session) beginCapture(k *keeper, parentToken string) captureReply {
	if s.writer == nil {
		return captureReply{Error: "the VM is still starting"}
	}

	file := &s.watched
	file.endCapture(file.keeper, errors.New("another backup has begun"))
	file.keeper = k
	k.Size = int64(s.size)
	time.AfterFunc(maxHold, func() {
		s.with(func() {
			if k.isHolding {
				file.endCapture(k, fmt.Errorf("the other disks of the VM were not ready within %s", maxHold))
			}
		})
	})

	if file.changes == nil {
		file.changes = newChangeLog(s.size)
	}
	changed, isTracked := file.changes.since(parentToken)
	return captureReply{Bytes: s.size, Token: file.changes.newToken(), Tracked: isTracked, Changed: changed}
}
