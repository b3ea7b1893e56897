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
	opForget      = 2
	opGetattr     = 3
	opSetattr     = 4
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opFsync       = 20
	opFlush       = 25
	opInit        = 26
	opInterrupt   = 36
	opBatchForget = 42
	opFallocate   = 43
)

// The sizes of the kernel's structs, in bytes.
const (
	inHeaderBytes  = 40
	writeInBytes   = 40
	outHeaderBytes = 16
	initOutBytes   = 64
	attrOutBytes   = 104
	openOutBytes   = 16
	statfsOutBytes = 80
	writeOutBytes  = 8
)

const (
	majorVersion = 7
	minorVersion = 31
	openDirectIO = 1
	initFlags    = 1<<5 | 1<<15 | 1<<22 // FUSE_BIG_WRITES, FUSE_ASYNC_DIO and FUSE_MAX_PAGES

	blockBytes = 4096
	// bufferBytes is enough for the largest write with its headers.
	bufferBytes = nbd.MaxData + 4096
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

	// The mount goes to the descriptor, because the directory may belong to a hypervisor's user, who could replace the
	// name with a link.
	target := fmt.Sprint("/proc/self/fd/", point.Fd())
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d,allow_other,default_permissions,max_read=%d",
		fd, unix.S_IFREG, uid, gid, nbd.MaxData)
	if err := unix.Mount("blixard", target, "fuse", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, options); err != nil {
		_ = unix.Close(fd)
		return nil, &os.PathError{Op: "mount", Path: path, Err: err}
	}
	return &File{fd: fd, size: size, uid: uid, gid: gid, buffer: make([]byte, bufferBytes)}, nil
}

// Next returns the next request that concerns the data, as nbd.ReadRequest would, and answers the others.
func (f *File) Next() (nbd.Request, error) {
	for {
		length, err := unix.Read(f.fd, f.buffer)
		if err == unix.EINTR || err == unix.ENOENT { // the caller of the request was interrupted
			continue
		}
		if err != nil {
			return nbd.Request{}, os.NewSyscallError("read "+Device, err)
		}

		op := native.Uint32(f.buffer[4:])     // fuse_in_header.opcode
		cookie := native.Uint64(f.buffer[8:]) // fuse_in_header.unique
		request, concernsData := f.decode(op, f.buffer[inHeaderBytes:length])
		if !concernsData {
			f.answer(op, cookie)
			continue
		}

		request.Cookie = cookie
		if !request.IsWithin(f.size) {
			request.Command = nbd.Invalid
		}
		return request, nil
	}
}

// decode returns the request for an operation and its arguments, without the cookie.
func (f *File) decode(op uint32, in []byte) (_ nbd.Request, concernsData bool) {
	switch op {
	case opFsync:
		return nbd.Request{Command: nbd.Flush}, true

	case opRead: // fuse_read_in
		offset := native.Uint64(in[8:])
		length := uint64(native.Uint32(in[16:]))
		return f.clip(nbd.Read, offset, min(length, nbd.MaxData)), true

	case opWrite: // fuse_write_in, and the data
		offset := native.Uint64(in[8:])
		openFlags := native.Uint32(in[32:])
		data := append([]byte{}, in[writeInBytes:]...)
		return nbd.Request{
			Command: nbd.Write,
			Offset:  offset,
			Length:  uint64(len(data)),
			FUA:     openFlags&unix.O_DSYNC != 0,
			Data:    data,
		}, true

	case opFallocate: // fuse_fallocate_in
		offset := native.Uint64(in[8:])
		length := native.Uint64(in[16:])
		mode := native.Uint32(in[24:])
		if mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
			return f.clip(nbd.WriteZeroes, offset, length), true
		}
	}
	return nbd.Request{}, false
}

// clip returns a request for the part of a range that is in the file. As for any file, a read or a hole may reach
// beyond the end.
func (f *File) clip(command nbd.Command, offset, length uint64) nbd.Request {
	offset = min(offset, f.size)
	return nbd.Request{Command: command, Offset: offset, Length: min(length, f.size-offset)}
}

// answer replies to an operation that needs no data.
func (f *File) answer(op uint32, cookie uint64) {
	const success = 0

	switch op {
	case opForget, opBatchForget, opInterrupt: // they have no reply
	case opFlush, opRelease, opFallocate: // opFlush is close(2)
		f.send(cookie, success, nil)
	case opInit:
		f.send(cookie, success, initOut())
	case opGetattr:
		f.send(cookie, success, f.attrOut())
	case opOpen:
		f.send(cookie, success, openOut())
	case opStatfs:
		f.send(cookie, success, statfsOut())
	case opSetattr:
		f.send(cookie, unix.EPERM, nil)
	default:
		f.send(cookie, unix.ENOSYS, nil)
	}
}

// initOut returns a fuse_init_out.
func initOut() []byte {
	out := make([]byte, initOutBytes)
	native.PutUint32(out[0:], majorVersion)
	native.PutUint32(out[4:], minorVersion)
	native.PutUint32(out[12:], initFlags)
	native.PutUint32(out[20:], nbd.MaxData)                          // max_write
	native.PutUint16(out[28:], uint16(nbd.MaxData/os.Getpagesize())) // max_pages
	return out
}

// attrOut returns a fuse_attr_out.
func (f *File) attrOut() []byte {
	out := make([]byte, attrOutBytes)
	native.PutUint64(out[0:], 1<<30) // attr_valid, in seconds: the attributes never change
	native.PutUint64(out[16:], 1)    // ino
	native.PutUint64(out[24:], f.size)
	native.PutUint64(out[32:], f.size/512)         // blocks
	native.PutUint32(out[76:], unix.S_IFREG|0o600) // mode
	native.PutUint32(out[80:], 1)                  // nlink
	native.PutUint32(out[84:], f.uid)
	native.PutUint32(out[88:], f.gid)
	native.PutUint32(out[96:], blockBytes) // blksize
	return out
}

// openOut returns a fuse_open_out.
func openOut() []byte {
	out := make([]byte, openOutBytes)
	native.PutUint32(out[8:], openDirectIO) // open_flags
	return out
}

// statfsOut returns a fuse_statfs_out.
func statfsOut() []byte {
	out := make([]byte, statfsOutBytes)
	native.PutUint32(out[40:], blockBytes) // bsize
	native.PutUint32(out[48:], blockBytes) // frsize
	return out
}

// Reply answers a request from Next. Any goroutine may call it.
func (f *File) Reply(request nbd.Request, result nbd.Errno, data []byte) {
	if request.Command == nbd.Write && result == nbd.OK {
		data = make([]byte, writeOutBytes)
		native.PutUint32(data, uint32(request.Length)) // fuse_write_out.size
	}
	f.send(request.Cookie, unix.Errno(result), data) // NBD has the numbers of Linux
}

// send writes a fuse_out_header, and data.
func (f *File) send(cookie uint64, errno unix.Errno, data []byte) {
	header := make([]byte, outHeaderBytes)
	native.PutUint32(header[0:], uint32(outHeaderBytes+len(data)))
	native.PutUint32(header[4:], uint32(-int32(errno)))
	native.PutUint64(header[8:], cookie)
	_, _ = unix.Writev(f.fd, [][]byte{header, data}) // fails if the caller of the request is gone
}
