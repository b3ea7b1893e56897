package shimproc

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

const jailFlag = "-jail"

// Jail is a root directory for a program that enters it by itself, such as Firecracker's jailer.
// The directory is a tmpfs with bind mounts, in a mount namespace that ends with the program. So
// nothing is copied, and a crash leaves only an empty directory.
type Jail struct {
	// At is an empty directory for the tmpfs. Root is the program's root directory below it.
	At   string `json:"at"`
	Root string `json:"root"`
	// Bytes is the size of the tmpfs.
	Bytes  uint64      `json:"bytes"`
	Mounts []BindMount `json:"mounts"`
}

// BindMount is a file or directory of the host that is mounted in the jail.
type BindMount struct {
	From     string `json:"from"`
	To       string `json:"to"` // relative to the root
	ReadOnly bool   `json:"readOnly,omitempty"`
}

// Argv returns a command line that creates the jail and executes the program, as the shim's user.
// Argv works as a step, or as a program with steps.
func (j Jail) Argv(program ...string) ([]string, error) {
	text, err := json.Marshal(j)
	return append([]string{shim.Self, jailFlag, string(text), "--"}, program...), err
}

// jailMain creates a jail, and executes the program after --. It returns only after a failure.
func jailMain(args []string) int {
	var jail Jail
	program, ok := parseWrapperArgs(args, &jail)
	if !ok {
		return printFailure(shim.CodeUsage, usage)
	}

	if err := jail.mountRoot(); err != nil {
		return printFailure(shim.StepFailed, fmt.Sprintf("blixard: create the jail: %v\n", err))
	}
	err := unix.Exec(program[0], program, os.Environ())
	return printFailure(shim.StepFailed, fmt.Sprintf("blixard: start the program in the jail: %s: %v\n", program[0], err))
}

func (j Jail) mountRoot() error {
	if err := unshareMounts(); err != nil {
		return err
	}

	// The jailer creates devices here and executes from here, so nodev and noexec are not set.
	options := "mode=0700,nr_inodes=256,size=" + strconv.FormatUint(j.Bytes, 10)
	if err := unix.Mount("blixard-jail", j.At, "tmpfs", unix.MS_NOSUID, options); err != nil {
		return os.NewSyscallError("mount tmpfs on "+j.At, err)
	}

	mask := unix.Umask(0o022) // the program must be able to enter directories of root
	defer unix.Umask(mask)
	root := filepath.Join(j.At, j.Root)
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}

	for _, mount := range j.Mounts {
		if !filepath.IsLocal(mount.To) {
			return fmt.Errorf("%q is not a valid path in a jail", mount.To)
		}
		if err := mount.mountAt(filepath.Join(root, mount.To)); err != nil {
			return fmt.Errorf("mount %s as %s: %w", mount.From, mount.To, err)
		}
	}
	return nil
}

func (s BindMount) mountAt(at string) error {
	from, err := unix.Open(s.From, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(from)

	if err := createJailEntry(from, at); err != nil {
		return err
	}

	attr := uint64(unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NOEXEC)
	if s.ReadOnly {
		attr |= unix.MOUNT_ATTR_RDONLY
	}
	return bindMount(from, at, attr, withoutSubmounts)
}

// createJailEntry creates an empty file or directory on which source can be mounted.
func createJailEntry(source int, at string) error {
	var st unix.Stat_t
	if err := unix.Fstat(source, &st); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
		return err
	}

	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		if err := os.Mkdir(at, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		return nil
	case unix.S_IFREG, unix.S_IFIFO:
		return os.WriteFile(at, nil, 0o600)
	default:
		return errors.New("the path is not a file, a FIFO or a directory")
	}
}
