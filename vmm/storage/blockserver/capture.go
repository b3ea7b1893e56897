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
)

// For a backup, a block server keeps the content that its disk has at one moment: see capture_scratch.go.
//
// command.Capture passes a scratch file and a socket. The first request on the socket fixes the content, and holds back the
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

// guestRole is a session or a proxy.
type guestRole interface {
	// withFile calls a function between two writes, and then lets the guest continue if it may.
	withFile(func(*watchedFile))
}

// watchedFile is the file of a guestRole. All writes pass through it, including repairs.
type watchedFile struct {
	*copyFile             // nil before a session has begun
	size       uint64     // of the guest's disk
	isReleased bool       // another process may write to the file
	changes    *changeLog // nil before the first capture
	keeper     *keeper    // nil without a valid capture
}

func (f *watchedFile) Write(offset, length uint64, data []byte) error {
	if f.changes != nil {
		f.changes.record(offset, length)
	}
	if f.keeper != nil {
		if err := f.keeper.save(f, offset, length); err != nil {
			f.endCapture(f.keeper, err) // the guest continues
		}
	}
	return f.copyFile.Write(offset, length, data)
}

// endCapture makes a capture invalid, unless it is nil or has ended already.
func (f *watchedFile) endCapture(k *keeper, why error) {
	if k != nil && f.keeper == k {
		f.keeper = nil
		k.err = why
		_ = k.scratch.Truncate(0) // the guest's next write may need the space
	}
}

func (f *watchedFile) holdsWrites() bool { return f.keeper != nil && f.keeper.isHolding }

// changeLog records which pieces were written since each capture of a process. A token is the id and the number of a
// capture, so it means nothing to any other process.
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

// since returns the pieces that were written after the capture with a token, if that was one of this process.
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
func serveCapture(role guestRole, socket, scratch *os.File) {
	k := &keeper{scratch: scratch}
	defer socket.Close()
	defer scratch.Close()
	defer role.withFile(func(file *watchedFile) { file.endCapture(k, os.ErrClosed) })

	endHold := func(file *watchedFile) {
		if k.isHolding {
			file.endCapture(k, fmt.Errorf("the other disks of the VM were not ready within %s", maxHold))
		}
	}

	requests := json.NewDecoder(socket)
	for isFirst := true; ; isFirst = false {
		var request captureRequest
		if requests.Decode(&request) != nil {
			return
		}

		var reply captureReply
		role.withFile(func(file *watchedFile) {
			k.isHolding = isFirst
			if isFirst {
				reply = file.beginCapture(k, request.ParentToken)
				time.AfterFunc(maxHold, func() { role.withFile(endHold) })
			} else if k.err != nil {
				reply.Error = k.err.Error()
			}
		})
		if json.NewEncoder(socket).Encode(reply) != nil {
			return
		}
	}
}

// beginCapture makes the present the moment of a capture.
func (f *watchedFile) beginCapture(k *keeper, parentToken string) captureReply {
	if f.isReleased {
		return captureReply{Error: errSessionEnded.Error()}
	}
	if f.copyFile == nil {
		return captureReply{Error: "the VM is still starting"}
	}

	f.endCapture(f.keeper, errors.New("another backup has begun"))
	f.keeper = k
	if f.changes == nil {
		f.changes = newChangeLog(f.size)
	}
	changed, isTracked := f.changes.since(parentToken)
	return captureReply{Bytes: f.size, Token: f.changes.newToken(), Tracked: isTracked, Changed: changed}
}

// release ends all captures, before another process may write to the file.
func (f *watchedFile) release() {
	f.isReleased = true
	f.endCapture(f.keeper, errSessionEnded)
}
