package agent

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// ExecEnvironment is where programs run: a container, or the agent's own system.
type ExecEnvironment interface {
	// Defaults has the environment, the directory and the user of programs.
	Defaults() Command
	// WithFiles calls do where paths lead to the files of the environment. That does not hold for other goroutines.
	WithFiles(do func() error) error
	// WithProc calls do with the path of the environment's /proc. do must use no path outside of it.
	WithProc(do func(dir string) error) error
	// NetDir returns the agent's path of the environment's /proc/net.
	NetDir() (string, error)
	// OpenTerminal opens the master of a new pseudoterminal.
	OpenTerminal() (*os.File, error)
	// Start is like cmd.Start. The standard streams of cmd are files.
	Start(cmd *exec.Cmd) error
}

// ownSystem is the environment of a guest without containers.
type ownSystem struct{ defaults Command }

func (s ownSystem) Defaults() Command { return s.defaults }

func (ownSystem) WithFiles(do func() error) error { return do() }

func (ownSystem) WithProc(do func(dir string) error) error { return do("/proc") }

func (ownSystem) NetDir() (string, error) { return "/proc/net", nil }

func (ownSystem) OpenTerminal() (*os.File, error) {
	return os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
}

func (ownSystem) Start(cmd *exec.Cmd) error { return cmd.Start() }

// maxSmallFile is in bytes.
const maxSmallFile = 1 << 20

// ReadSmallFile returns at most the first MiB of a regular file. In place of a file that the agent reads, a container
// may have put a FIFO, a device or an endless file.
func ReadSmallFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}

	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	_ = f.SetReadDeadline(time.Now().Add(time.Minute)) // has an effect only if the file has just become a FIFO
	return io.ReadAll(io.LimitReader(f, maxSmallFile))
}

// smallFiles is a directory, for which fs.ReadFile uses ReadSmallFile.
type smallFiles string

func (dir smallFiles) Open(name string) (fs.File, error) { return os.DirFS(string(dir)).Open(name) }

func (dir smallFiles) ReadFile(name string) ([]byte, error) {
	return ReadSmallFile(filepath.Join(string(dir), name))
}
