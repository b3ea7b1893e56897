package container

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// inThread calls do in a thread that may change its root directory and its namespaces, and that ends afterwards.
// Other goroutines are not affected, also those that do starts. The program must reserve its main thread, which can't end.
func inThread(do func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // and never unlocked
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			done <- os.NewSyscallError("unshare", err)
			return
		}
		done <- do()
	}()
	return <-done
}

// inRoot calls do in a thread whose root directory is the result of openBeneath.
func inRoot(dir, subpath string, do func() error) error {
	return inThread(func() error {
		root, err := openBeneath(dir, subpath)
		if err != nil {
			return err
		}
		defer root.Close()

		if err := changeRoot(root); err != nil {
			return err
		}
		return do()
	})
}

func changeRoot(dir *os.File) error {
	if err := unix.Fchdir(int(dir.Fd())); err != nil {
		return os.NewSyscallError("fchdir", err)
	}
	return os.NewSyscallError("chroot", unix.Chroot("."))
}

// namespaceKind has a flag of clone(2), and a name in /proc/PID/ns.
type namespaceKind struct {
	flag int
	name string
}

var (
	mountNamespace   = namespaceKind{unix.CLONE_NEWNS, "mnt"}
	networkNamespace = namespaceKind{unix.CLONE_NEWNET, "net"}
	ipcNamespace     = namespaceKind{unix.CLONE_NEWIPC, "ipc"}
	utsNamespace     = namespaceKind{unix.CLONE_NEWUTS, "uts"}
)

// createNamespace moves this thread to a new namespace, which exists while the result is open.
func (g *Guest) createNamespace(kind namespaceKind) (*os.File, error) {
	if err := unix.Unshare(kind.flag); err != nil {
		return nil, fmt.Errorf("create the %s namespace: %w", kind.name, err)
	}
	return openAt(g.proc, "thread-self/ns/"+kind.name, unix.O_RDONLY)
}

func enterNamespace(namespace *os.File) error {
	return os.NewSyscallError("setns", unix.Setns(int(namespace.Fd()), 0))
}

func openAt(dir *os.File, name string, flags int) (*os.File, error) {
	fd, err := unix.Openat(int(dir.Fd()), name, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// openFiles collects the files that a task opens one after another, with the first error. None of them stores data.
type openFiles struct {
	files []*os.File
	err   error
}

// add returns f, which is nil after an error.
func (o *openFiles) add(f *os.File, err error) *os.File {
	o.files = append(o.files, f)
	o.err = cmp.Or(o.err, err)
	return f
}

func (o *openFiles) close() {
	for _, f := range o.files {
		_ = f.Close()
	}
}
