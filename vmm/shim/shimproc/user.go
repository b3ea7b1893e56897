package shimproc

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// A user gets User.Paths and User.Devices in a mount namespace, so no mode changes on the host. There, an
// empty tmpfs covers a closed directory such as /root, and only the paths are mounted into it.

func userArg(u *shim.User) string {
	text, _ := json.Marshal(u) // only numbers and strings
	return string(text)
}

func parseUser(text string) (u *shim.User) {
	if json.Unmarshal([]byte(text), &u) != nil {
		return nil
	}
	return u
}

// forkAs starts a program as a user, which may be nil.
func forkAs(u *shim.User, path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	if !NeedsMounts(u) {
		return forkFromThisThread(u, path, argv, attr)
	}

	// The mounts change the namespace of the forking thread, so that thread must serve nothing else.
	forked := make(chan struct{})
	go func() {
		runtime.LockOSThread()
		pid, err = forkFromThisThread(u, path, argv, attr)
		close(forked)
		select {} // the end of this thread would kill the program
	}()
	<-forked
	return pid, err
}

func forkFromThisThread(u *shim.User, path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	if err := PrepareUser(u, attr.Sys); err != nil {
		return 0, err
	}
	return forkExec(path, argv, attr)
}

// NeedsMounts reports whether a program of the user requires a mount namespace. u may be nil.
func NeedsMounts(u *shim.User) bool { return u != nil && len(u.Paths)+len(u.Devices) > 0 }

// PrepareUser makes the next child of this thread run as u, which may be nil. If u needs mounts,
// the thread must be locked, and must not be used for anything else.
func PrepareUser(u *shim.User, attr *syscall.SysProcAttr) error {
	if u == nil {
		return nil
	}
	attr.Credential = &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
	if !NeedsMounts(u) {
		return nil
	}
	if err := mountForUser(u); err != nil {
		return fmt.Errorf("give user %d access to %v: %w", u.UID, slices.Concat(u.Paths, u.Devices), err)
	}
	return nil
}

// mountForUser moves this thread to a mount namespace in which u can use its devices and paths.
func mountForUser(u *shim.User) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return os.NewSyscallError("mount", err)
	}
	mask := unix.Umask(0o022)
	defer unix.Umask(mask)

	for _, device := range u.Devices {
		if err := replaceDevice(u, device); err != nil {
			return err
		}
	}
	return mountPaths(u)
}

// mountPaths makes u.Paths reachable for u. A path with symbolic links becomes a link to its target.
func mountPaths(u *shim.User) error {
	// All paths are opened before the first one is covered.
	trees := map[string]int{}       // by target
	targetOf := map[string]string{} // by path
	var targets []string
	for _, path := range u.Paths {
		target, err := filepath.EvalSymlinks(path)
		if err != nil {
			return err
		}
		trees[target], err = cloneTree(target)
		if err != nil {
			return err
		}
		defer unix.Close(trees[target])
		targetOf[path] = target
		targets = append(targets, target)
	}

	slices.Sort(targets) // a directory comes before its content
	for _, path := range slices.Concat(targets, u.Paths) {
		if err := coverClosedParents(u, path); err != nil {
			return err
		}
		if _, err := os.Lstat(path); err == nil {
			continue // not covered, or part of a tree that is already mounted
		}

		var err error
		if tree, isTarget := trees[path]; isTarget {
			err = createMount(tree, path)
		} else {
			err = os.Symlink(targetOf[path], path)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// coverClosedParents replaces the directories above path that u can't enter with empty ones.
func coverClosedParents(u *shim.User, path string) error {
	dir := filepath.Dir(path)
	isRoot := dir == filepath.Dir(dir)
	if isRoot {
		return nil
	}
	if err := coverClosedParents(u, dir); err != nil {
		return err
	}

	// The directory is missing if one above it was covered.
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return os.Mkdir(dir, 0o755)
	}
	if !Denies(dir, u, unix.X_OK) {
		return nil
	}
	return coverDir(dir)
}

// Denies reports whether a file exists, and its mode refuses a user an access such as unix.X_OK.
func Denies(path string, u *shim.User, access uint32) bool {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return false
	}

	// A mode has three bits each for the owner, the group and others, and access has the position of the last.
	switch {
	case st.Uid == u.UID:
		access <<= 6
	case st.Gid == u.GID || slices.Contains(u.Groups, st.Gid):
		access <<= 3
	}
	return st.Mode&access != access
}

// replaceDevice mounts a copy of a device file, which u owns, over the original.
func replaceDevice(u *shim.User, path string) error {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return os.NewSyscallError("stat", err)
	}

	// The copy is created on a tmpfs that covers the directory only until the copy has been cloned.
	dir := filepath.Dir(path)
	if err := coverDir(dir); err != nil {
		return err
	}
	if err := unix.Mknod(path, st.Mode&unix.S_IFMT|0o600, int(st.Rdev)); err != nil {
		return os.NewSyscallError("mknod", err)
	}
	tree, err := cloneTree(path)
	if err != nil {
		return err
	}
	defer unix.Close(tree)

	chownErr := os.Lchown(path, int(u.UID), int(u.GID))
	uncoverErr := unix.Unmount(dir, unix.MNT_DETACH)
	if err := errors.Join(chownErr, uncoverErr); err != nil {
		return err
	}
	return attachTree(tree, path)
}
