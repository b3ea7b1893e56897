package shimproc

import (
	"os"

	"golang.org/x/sys/unix"
)

// A tree is the descriptor of a copy of a mount that is not attached anywhere yet; see open_tree(2).

// unshareMounts moves this thread to a private mount namespace.
func unshareMounts() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	return os.NewSyscallError("mount", err)
}

// The values for the last argument of bindMount.
const (
	withoutSubmounts = 0
	withSubmounts    = unix.AT_RECURSIVE
)

// bindMount bind-mounts an open file or directory, with attributes such as unix.MOUNT_ATTR_RDONLY.
func bindMount(from int, at string, attributes uint64, submounts uint) error {
	flags := unix.AT_EMPTY_PATH | submounts
	tree, err := unix.OpenTree(from, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|flags)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(tree)

	if err := unix.MountSetattr(tree, "", flags, &unix.MountAttr{Attr_set: attributes}); err != nil {
		return os.NewSyscallError("mount_setattr", err)
	}
	return attachTree(tree, at)
}

// coverDir hides the content of a directory below an empty tmpfs.
func coverDir(dir string) error {
	err := unix.Mount("blixard", dir, "tmpfs", unix.MS_NOSUID, "mode=0755,size=64k")
	return os.NewSyscallError("mount tmpfs on "+dir, err)
}

// cloneTree returns a tree of path and the mounts below it. The caller closes it.
func cloneTree(path string) (int, error) {
	tree, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	return tree, os.NewSyscallError("open_tree", err)
}

// createMount attaches a tree at a new file or directory.
func createMount(tree int, at string) error {
	var st unix.Stat_t
	if err := unix.Fstat(tree, &st); err != nil {
		return err
	}

	var err error
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		err = os.Mkdir(at, 0o755)
	} else {
		err = os.WriteFile(at, nil, 0o600)
	}
	if err != nil {
		return err
	}
	return attachTree(tree, at)
}

func attachTree(tree int, at string) error {
	err := unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH)
	return os.NewSyscallError("move_mount", err)
}
