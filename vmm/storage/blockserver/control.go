package blockserver

import (
	"crypto/ed25519"
	"encoding/json"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A block server listens on a control socket, which only the daemon's user can open. Each packet is a JSON object.
// The server may be older than the daemon, so fields can only be added.

// command is a packet from the daemon.
type command struct {
	// Begin passes the disk, the label, and usually the archive for saved regions. A process serves one copy in its life, and ignores a second Begin.
	Begin bool `json:"begin,omitempty"`
	// Key is the private key of a mirror, with Begin.
	Key []byte `json:"key,omitempty"`
	// Order replaces the previous order. MaxSize is the size of the volume in it, in bytes.
	Order   *logv1.ReplicationOrder `json:"order,omitempty"`
	MaxSize uint64                  `json:"maxSize,omitempty"`
	// Stream passes a connection to a receiver.
	Stream bool `json:"stream,omitempty"`
	// Close ends a session cleanly, or a receiver.
	Close bool `json:"close,omitempty"`
	// Fail is why the copy can't be opened.
	Fail string `json:"fail,omitempty"`
}

// status is a packet from a block server, which sends one at first and after each change.
type status struct {
	Begun bool `json:"begun,omitempty"`
	// Ended means that the process does not use the copy any more.
	Ended    bool                  `json:"ended,omitempty"`
	Change   *logv1.InSyncChange   `json:"change,omitempty"`
	Progress []*logv1.CopyProgress `json:"progress,omitempty"`
	Healed   []*logv1.CopyID       `json:"healed,omitempty"`
	// Labels counts the stored labels that were news.
	Labels uint64 `json:"labels,omitempty"`
	// Error is why a session has ended, or why a receiver can't write its copy.
	Error      string `json:"error,omitempty"`
	DiskFailed bool   `json:"diskFailed,omitempty"`
	// IsHung is set while an operation of the disk does not return. IsFull is set while a write waits for space, and
	// after a session has failed without it.
	IsHung bool `json:"hung,omitempty"`
	IsFull bool `json:"full,omitempty"`
}

// sanitize bounds an untrusted status. Only a session can propose.
func (s *status) sanitize(isMirror bool) {
	if isMirror {
		s.Change = nil
		s.Progress = nil
		s.Healed = nil
	}
	if !isValidChange(s.Change) {
		s.Change = nil
	}

	s.Progress = slices.DeleteFunc(s.Progress[:min(len(s.Progress), replica.MaxCopies)], func(p *logv1.CopyProgress) bool {
		_, isCondition := logv1.CopyCondition_name[int32(p.GetCondition())]
		return p.GetId() == nil || p.Percent > 100 || !isCondition
	})
	s.Healed = slices.DeleteFunc(s.Healed[:min(len(s.Healed), replica.MaxCopies)], func(id *logv1.CopyID) bool { return id == nil })
	s.Error = strings.Join(strings.Fields(strings.ToValidUTF8(s.Error[:min(len(s.Error), 300)], "?")), " ")
}

func isValidChange(c *logv1.InSyncChange) bool {
	_, isKind := logv1.InSyncChangeKind_name[int32(c.GetKind())]
	if !isKind || c.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_UNSPECIFIED {
		return false
	}
	areDifferencesValid := len(c.Differences) <= replica.MaxExtents && !slices.Contains(c.Differences, nil)
	return len(c.SessionKey) == ed25519.PublicKeySize && areDifferencesValid
}

const (
	maxPacket   = 128 << 10
	sendTimeout = 5 * time.Second
)

func dialControl(path string) (*net.UnixConn, error) {
	return net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: path, Net: "unixpacket"})
}

func sendPacket(c *net.UnixConn, v any, fds ...int) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_ = c.SetWriteDeadline(time.Now().Add(sendTimeout)) // the write fails, too
	_, _, err = c.WriteMsgUnix(data, rights, nil)
	return err
}

// readCommand returns the next command with its files.
func readCommand(c *net.UnixConn, buffer []byte) (cmd command, files []*os.File, err error) {
	rights := make([]byte, unix.CmsgSpace(3*4))
	n, rightsLength, _, _, err := c.ReadMsgUnix(buffer, rights)
	if err != nil || n == 0 {
		return cmd, nil, io.EOF
	}
	messages, _ := unix.ParseSocketControlMessage(rights[:rightsLength]) // the kernel has written them
	for _, m := range messages {
		fds, _ := unix.ParseUnixRights(&m)
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "the copy"))
		}
	}
	err = json.Unmarshal(buffer[:n], &cmd)
	return cmd, files, err
}

func closeAll(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}

// signal sends on c, unless a signal is pending.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
