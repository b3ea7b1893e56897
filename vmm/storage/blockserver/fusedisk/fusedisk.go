// Package fusedisk shows a disk as a file, for hypervisors that don't speak NBD. The file is the root of a FUSE file
// system without a page cache, so each write and each fsync becomes a request. See linux/fuse.h for the layouts.
package fusedisk

import (
	"encoding/binary"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// Device is the kernel's interface.
const Device = "/dev/fuse"

// The operations of the kernel.
const (
	opForget, opGetattr, opSetattr    = 2, 3, 4
	opOpen, opRead, opWrite, opStatfs = 14, 15, 16, 17
	opRelease, opFsync, opFlush       = 18, 20, 25
	opInit, opInterrupt               = 26, 36
	opBatchForget, opFallocate        = 42, 43
)

const (
	headerBytes  = 40 // fuse_in_header, and also fuse_write_in
	openDirectIO = 1
	initFlags    = 1<<5 | 1<<15 | 1<<22 // FUSE_BIG_WRITES, FUSE_ASYNC_DIO and FUSE_MAX_PAGES
)

var native = binary.NativeEndian

// File is a mounted disk.
type File struct {
	fd       int
	size     uint64
	uid, gid uint32
	buffer   []byte
}

// Mount creates a file of size bytes that only its owner can open. The caller must be root, and should have a mount
// namespace that ends with it, because nothing unmounts the file.
func Mount(path string, size uint64, uid, gid uint32) (*File, error) {
	point, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer point.Close()
	fd, err := unix.Open(Device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: Device, Err: err}
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d,allow_other,default_permissions,max_read=%d", fd, unix.S_IFREG, uid, gid, nbd.MaxData)
	// The directory may belong to a hypervisor's user, who could replace the name with a link.
	if err := unix.Mount("blixard", fmt.Sprint("/proc/self/fd/", point.Fd()), "fuse", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, options); err != nil {
		unix.Close(fd)
		return nil, &os.PathError{Op: "mount", Path: path, Err: err}
	}
	return &File{fd: fd, size: size, uid: uid, gid: gid, buffer: make([]byte, nbd.MaxData+4096)}, nil
}

// Next returns the next request that concerns the data, as nbd.ReadRequest would, and answers the others.
func (f *File) Next() (nbd.Request, error) {
	for {
		n, err := unix.Read(f.fd, f.buffer)
		if err == unix.EINTR || err == unix.ENOENT { // the caller of the request was interrupted
			continue
		}
		if err != nil {
			return nbd.Request{}, os.NewSyscallError("read "+Device, err)
		}
		op := native.Uint32(f.buffer[4:])
		in := f.buffer[headerBytes:]
		q := nbd.Request{Cookie: native.Uint64(f.buffer[8:]), Offset: native.Uint64(in[8:]), Length: uint64(native.Uint32(in[16:]))}
		switch {
		case op == opFsync:
			return nbd.Request{Command: nbd.Flush, Cookie: q.Cookie}, nil
		case op == opRead:
			q.Command = nbd.Read
			q.Offset = min(q.Offset, f.size)
			q.Length = min(q.Length, f.size-q.Offset, nbd.MaxData)
		case op == opWrite:
			q.FUA = native.Uint32(in[32:])&unix.O_DSYNC != 0
			q.Command = nbd.Write
			q.Data = append([]byte{}, f.buffer[2*headerBytes:n]...)
			q.Length = uint64(len(q.Data))
		case op == opFallocate && native.Uint32(in[24:])&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0:
			// as for a file, a hole may reach beyond the end
			q.Command = nbd.WriteZeroes
			q.Offset = min(q.Offset, f.size)
			q.Length = min(native.Uint64(in[16:]), f.size-q.Offset)
		default:
			f.answer(op, q.Cookie)
			continue
		}
		if q.Offset > f.size || q.Length > f.size-q.Offset {
			q.Command = nbd.Invalid
		}
		return q, nil
	}
}

// answer replies to an operation that needs no data.
func (f *File) answer(op uint32, cookie uint64) {
	var out []byte
	switch op {
	case opForget, opBatchForget, opInterrupt: // they have no reply
		return
	case opFlush, opRelease, opFallocate: // opFlush is close(2)
	case opInit:
		out = fields(64, map[int]uint32{0: 7, 4: 31, 12: initFlags, 20: nbd.MaxData})
		native.PutUint16(out[28:], uint16(nbd.MaxData/os.Getpagesize()))
	case opGetattr:
		out = fields(104, map[int]uint32{76: unix.S_IFREG | 0o600, 80: 1, 84: f.uid, 88: f.gid, 96: 4096})
		for at, value := range map[int]uint64{0: 1 << 30, 16: 1, 24: f.size, 32: f.size / 512} { // seconds of validity, inode, bytes, sectors
			native.PutUint64(out[at:], value)
		}
	case opOpen:
		out = fields(16, map[int]uint32{8: openDirectIO})
	case opStatfs:
		out = fields(80, map[int]uint32{40: 4096, 48: 4096})
	case opSetattr:
		f.send(cookie, unix.EPERM, nil)
		return
	default:
		f.send(cookie, unix.ENOSYS, nil)
		return
	}
	f.send(cookie, 0, out)
}

// fields returns a struct of size bytes, with values at offsets.
func fields(size int, values map[int]uint32) []byte {
	b := make([]byte, size)
	for at, value := range values {
		native.PutUint32(b[at:], value)
	}
	return b
}

// Reply answers a request from Next. Any goroutine may call it.
func (f *File) Reply(q nbd.Request, result nbd.Errno, data []byte) {
	if q.Command == nbd.Write && result == nbd.OK {
		data = fields(8, map[int]uint32{0: uint32(q.Length)})
	}
	f.send(q.Cookie, unix.Errno(result), data) // NBD has the numbers of Linux
}

func (f *File) send(cookie uint64, errno unix.Errno, data []byte) {
	header := fields(16, map[int]uint32{0: uint32(16 + len(data)), 4: uint32(-int32(errno))})
	native.PutUint64(header[8:], cookie)
	_, _ = unix.Writev(f.fd, [][]byte{header, data}) // fails if the caller of the request is gone
}
