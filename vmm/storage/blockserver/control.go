package blockserver

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A block server listens on a control socket, which only the daemon's user can open. Each packet is a JSON object.
// The server may be older than the daemon, so fields can only be added.

// command is a packet from the daemon.
type command struct {
	// Begin passes the disk, the label, and usually the archive for saved regions. A process serves one copy in its
	// life, and ignores a second Begin.
	Begin bool `json:"begin,omitempty"`
	// Key is the private key of a mirror, with Begin.
	Key []byte `json:"key,omitempty"`
	// Desired replaces the previous desired state. MaxSize is the size of the volume in it, in bytes.
	Desired *logv1.DesiredReplication `json:"desired,omitempty"`
	MaxSize uint64                    `json:"maxSize,omitempty"`
	// Stream passes a connection to a receiver.
	Stream bool `json:"stream,omitempty"`
	// Capture passes a socket and a scratch file to a session or a proxy: see capture.go.
	Capture bool `json:"capture,omitempty"`
	// Sync passes a socket to a session, which writes a byte to it after a flush: see migration.go.
	Sync bool `json:"sync,omitempty"`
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
	Healed   []*logv1.CopyRef      `json:"healed,omitempty"`
	// Labels counts the stored labels that had a change for the cluster.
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

	s.Progress = slices.DeleteFunc(atMost(s.Progress, replica.MaxCopies), isInvalidProgress)
	s.Healed = slices.DeleteFunc(atMost(s.Healed, replica.MaxCopies), func(ref *logv1.CopyRef) bool { return ref == nil })

	// The error becomes one short line of valid UTF-8.
	message := s.Error[:min(len(s.Error), maxErrorBytes)]
	message = strings.ToValidUTF8(message, "?")
	s.Error = strings.Join(strings.Fields(message), " ")
}

func atMost[T any](list []T, limit int) []T { return list[:min(len(list), limit)] }

func isInvalidProgress(progress *logv1.CopyProgress) bool {
	if progress.GetRef() == nil {
		return true
	}
	_, isCondition := logv1.CopyCondition_name[int32(progress.Condition)]
	return !isCondition || progress.Percent > 100
}

func isValidChange(change *logv1.InSyncChange) bool {
	_, isKind := logv1.InSyncChangeKind_name[int32(change.GetKind())]
	if !isKind || change.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_UNSPECIFIED {
		return false
	}

	areDifferencesValid := len(change.Differences) <= replica.MaxExtents && !slices.Contains(change.Differences, nil)
	return len(change.SessionKey) == ed25519.PublicKeySize && areDifferencesValid
}

const (
	maxPacket     = 128 << 10
	maxErrorBytes = 300
	// maxFiles is the number of descriptors in a begin command.
	maxFiles    = 3
	sendTimeout = 5 * time.Second
)

func dialControl(path string) (*net.UnixConn, error) {
	return net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: path, Net: "unixpacket"})
}

// sendPacket sends a command or a status, with descriptors.
func sendPacket(conn *net.UnixConn, packet any, fds ...int) error {
	data, err := json.Marshal(packet)
	if err != nil {
		return err
	}

	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}

	_ = conn.SetWriteDeadline(time.Now().Add(sendTimeout)) // the write fails, too
	_, _, err = conn.WriteMsgUnix(data, rights, nil)
	return err
}

// readCommand returns the next command with its files, which the caller closes even after an error. The end of the
// connection is io.EOF.
func readCommand(conn *net.UnixConn, buffer []byte) (cmd command, files []*os.File, err error) {
	const fdBytes = 4
	rights := make([]byte, unix.CmsgSpace(maxFiles*fdBytes))
	length, rightsLength, _, _, err := conn.ReadMsgUnix(buffer, rights)
	if err != nil || length == 0 {
		return cmd, nil, io.EOF
	}

	messages, _ := unix.ParseSocketControlMessage(rights[:rightsLength]) // the kernel has written them
	for _, message := range messages {
		fds, _ := unix.ParseUnixRights(&message)
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "the copy"))
		}
	}

	err = json.Unmarshal(buffer[:length], &cmd)
	return cmd, files, err
}

// closeAll closes files to which this process has written nothing.
func closeAll(files []*os.File) {
	for _, file := range files {
		_ = file.Close()
	}
}

// signal sends on c, unless a signal is pending.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// withFD calls f with the descriptor of a connection, unless that is closed.
func withFD(c syscall.Conn, f func(fd int)) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// readStatuses returns a channel that is closed when the connection has ended. The caller must drain it.
func readStatuses(conn *net.UnixConn) <-chan status {
	statuses := make(chan status)
	go func() {
		defer close(statuses)
		buffer := make([]byte, maxPacket)
		for {
			length, err := conn.Read(buffer)
			if errors.Is(err, unix.ECONNRESET) { // the process has exited with an unread command; its last status follows
				time.Sleep(pollInterval)
				continue
			}
			if err != nil {
				return
			}

			var next status
			if err := json.Unmarshal(buffer[:length], &next); err != nil {
				return
			}
			statuses <- next
			time.Sleep(pollInterval)
		}
	}()
	return statuses
}
