package overwrite

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// From Linux 6.14 on, fanotify can hold each read, write and fallocate of a file until a listener has answered
// (FAN_PRE_ACCESS). That needs root, and ext4, XFS or Btrfs. When the listener ends, the kernel lets all accesses continue.
//
// The kernel reports only the descriptors that were opened while the file had such a mark. So a Marker sets a mark without
// effect before the writer starts, and a Watch tests each descriptor of the writer before it relies on the events.

// newGroup returns the descriptor of a fanotify group. With a limited queue, the kernel would drop events.
func newGroup() (int, error) {
	const flags = unix.FAN_CLASS_PRE_CONTENT | unix.FAN_UNLIMITED_QUEUE | unix.FAN_CLOEXEC | unix.FAN_NONBLOCK
	group, err := unix.FanotifyInit(flags, unix.O_RDONLY|unix.O_CLOEXEC)
	return group, os.NewSyscallError("fanotify_init", err)
}

func addMark(group int, flags uint, file *os.File) error {
	err := unix.FanotifyMark(group, unix.FAN_MARK_ADD|flags, unix.FAN_PRE_ACCESS, int(file.Fd()), "")
	return os.NewSyscallError("fanotify_mark", err)
}

// Marker prepares files for a later Watch. The zero value is ready, and any goroutine may use it.
type Marker struct {
	mu    sync.Mutex
	group *os.File // nil before the first mark
}

// Mark applies to the descriptors of a regular file that are opened from now until Close, for as long as they stay open.
// No access waits for a Marker.
func (m *Marker) Mark(path string) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.group == nil {
		group, err := newGroup()
		if err != nil {
			return err
		}
		m.group = os.NewFile(uintptr(group), "fanotify")
	}

	// The events are ignored before they are requested, because nothing would answer them.
	group := int(m.group.Fd())
	if err := addMark(group, unix.FAN_MARK_IGNORED_MASK|unix.FAN_MARK_IGNORED_SURV_MODIFY, file); err != nil {
		return err
	}
	return addMark(group, 0, file)
}

// Close removes all marks.
func (m *Marker) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.group != nil {
		_ = m.group.Close()
		m.group = nil
	}
}

// Watch keeps the content of a file that other processes write. Each of their accesses waits for this process.
type Watch struct {
	reader Reader
	saver  Saver
	group  *os.File
	ctx    context.Context
	end    context.CancelCauseFunc

	// readUpTo is the end of the newest read. Events don't tell reads from writes, so both cost space beyond it.
	readUpTo atomic.Int64
	probes   atomic.Int64 // the number of events at probeOffset
}

// probeOffset is beyond the end of each disk.
const probeOffset = 1 << 50

// StartWatch keeps the present content of a file, until ctx ends. scratch is all holes. writers are the pids of all
// processes that may write. They should be paused, because the kernel refuses an access that it can't report.
func StartWatch(ctx context.Context, file, scratch *os.File, writers []int) (*Watch, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	group, err := newGroup()
	if err != nil {
		return nil, err
	}

	w := &Watch{
		reader: Reader{File: file, Scratch: scratch, Size: info.Size()},
		saver:  Saver{Scratch: scratch, Size: info.Size()},
		group:  os.NewFile(uintptr(group), "fanotify"),
	}
	if err := addMark(group, 0, file); err != nil {
		return nil, errors.Join(err, w.group.Close())
	}

	// The context ends before the group is closed, so Check fails as soon as any access can pass unnoticed.
	w.ctx, w.end = context.WithCancelCause(ctx)
	context.AfterFunc(w.ctx, func() { _ = w.group.Close() })
	ended := make(chan struct{})
	go func() {
		w.end(w.answerEvents())
		close(ended)
	}()

	if err := w.checkWriters(info, writers); err != nil {
		w.end(err)
		<-ended // the caller may use the scratch file for something else
		return nil, err
	}
	return w, nil
}

// ReadAt is as for a Reader. The offsets must ascend.
func (w *Watch) ReadAt(buf []byte, offset int64) (int, error) {
	defer w.readUpTo.Store(offset + int64(len(buf)))
	return w.reader.ReadAt(buf, offset)
}

// Check returns nil if all that was read so far is valid.
func (w *Watch) Check() error { return context.Cause(w.ctx) }

// event is a struct fanotify_event_metadata, followed by a struct fanotify_event_info_range.
type event struct {
	unix.FanotifyEventMetadata
	InfoType       uint8
	_              [7]byte
	Offset, Length int64
}

// answerEvents returns only with an error. The access that is waiting then continues when the group is closed.
func (w *Watch) answerEvents() error {
	buffer := make([]byte, binary.Size(event{})) // for one event at a time, because each has an open descriptor
	for {
		clear(buffer)
		if _, err := w.group.Read(buffer); err != nil {
			return err
		}
		var access event
		if _, err := binary.Decode(buffer, binary.NativeEndian, &access); err != nil {
			return err
		}
		if err := w.answer(access); err != nil {
			return err
		}
	}
}

func (w *Watch) answer(access event) error {
	file := os.NewFile(uintptr(access.Fd), w.reader.File.Name()) // reads of this descriptor cause no events
	defer file.Close()

	switch {
	case access.InfoType != unix.FAN_EVENT_INFO_TYPE_RANGE:
		return errors.New("the kernel has reported an access to the disk without its range")
	case int(access.Pid) != os.Getpid():
		start := max(access.Offset, w.readUpTo.Load())
		if err := w.saver.Save(file, start, access.Offset+access.Length-start); err != nil {
			return err
		}
	case access.Offset == probeOffset:
		w.probes.Add(1)
	}
	return binary.Write(w.group, binary.NativeEndian, unix.FanotifyResponse{Fd: access.Fd, Response: unix.FAN_ALLOW})
}

// checkWriters returns an error unless some processes have the file open, and the kernel reports all their writes.
func (w *Watch) checkWriters(file os.FileInfo, pids []int) error {
	for _, pid := range pids {
		mappings, err := linksTo(file, fmt.Sprintf("/proc/%d/map_files/", pid))
		if err != nil {
			return err
		}
		if len(mappings) > 0 {
			return fmt.Errorf("the process %d has mapped the file into its memory", pid)
		}

		descriptors, err := linksTo(file, fmt.Sprintf("/proc/%d/fd/", pid))
		if err != nil {
			return err
		}
		for _, name := range descriptors {
			fd, _ := strconv.Atoi(name) // the kernel has written the number
			if err := w.probe(pid, fd); err != nil {
				return fmt.Errorf("descriptor %d of the process %d: %w", fd, pid, err)
			}
		}
	}

	if w.probes.Load() == 0 {
		return errors.New("no process of the VM has the file open")
	}
	return nil
}

// linksTo returns the entries of a directory in /proc that lead to a file.
func linksTo(file os.FileInfo, dir string) (names []string, _ error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		target, err := os.Stat(dir + entry.Name())
		if errors.Is(err, os.ErrPermission) {
			return nil, err
		}
		if err == nil && os.SameFile(file, target) {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// probe reads through a descriptor of another process, and returns an error unless the kernel reports that.
func (w *Watch) probe(pid, fd int) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process)
	duplicate, err := unix.PidfdGetfd(process, fd, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_getfd", err)
	}
	defer unix.Close(duplicate)

	before := w.probes.Load()
	_, _ = unix.Pread(duplicate, make([]byte, 1), probeOffset) // only the event matters
	if w.probes.Load() == before {
		return errors.New("the kernel does not report its accesses")
	}
	return nil
}
