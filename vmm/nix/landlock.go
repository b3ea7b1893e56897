package nix

import (
	"encoding/json"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// confinement is what Nix and its children may access: see landlock(7).
type confinement struct {
	// Readable are files and directories. Missing ones are skipped.
	Readable []string
	// Port is the only TCP port for connections.
	Port uint64
}

// confinementVariable passes a confinement to the keeper, as JSON.
const confinementVariable = "BLIXARD_NIX_CONFINEMENT"

const (
	// landlockFiles is the first version of Landlock that lets Nix move files between directories (Linux 5.19).
	landlockFiles = 2
	// landlockPorts is the first version with rules for TCP (Linux 6.7).
	landlockPorts = 4
)

// landlockPortRule is LANDLOCK_RULE_NET_PORT.
const landlockPortRule = 2

// portRule is struct landlock_net_port_attr.
type portRule struct {
	allowedAccess uint64
	port          uint64
}

// landlockVersion returns the kernel's version of Landlock, or -1.
func landlockVersion() int {
	version, _, _ := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	return int(version)
}

// confineThread applies the confinement in the environment to this thread and its later children.
func confineThread() error {
	encoded := os.Getenv(confinementVariable)
	if encoded == "" {
		return nil
	}

	version := landlockVersion()
	if version < landlockFiles {
		return fmt.Errorf("the inputs of flakes can't be limited without Landlock %d: "+
			"enable it in Linux 5.19 or newer, or use serve --allow-input any", landlockFiles)
	}

	var c confinement
	if err := json.Unmarshal([]byte(encoded), &c); err != nil {
		return fmt.Errorf("read %s: %w", confinementVariable, err)
	}
	return c.apply(version)
}

// apply restricts this thread, as far as a version of Landlock can.
func (c confinement) apply(version int) error {
	// The ruleset forbids these kinds of access, and each rule is an exception.
	attr := unix.LandlockRulesetAttr{
		Handled_access_fs: unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR | unix.LANDLOCK_ACCESS_FS_REFER,
	}
	if version >= landlockPorts {
		attr.Handled_access_net = unix.LANDLOCK_ACCESS_NET_CONNECT_TCP
	}
	rules, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return os.NewSyscallError("landlock_create_ruleset", errno)
	}
	defer unix.Close(int(rules))

	for _, path := range c.Readable {
		if err := allowPath(rules, path, attr.Handled_access_fs); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	if attr.Handled_access_net != 0 {
		rule := portRule{allowedAccess: attr.Handled_access_net, port: c.Port}
		if err := addRule(rules, landlockPortRule, unsafe.Pointer(&rule)); err != nil {
			return err
		}
	}

	return restrictThread(rules)
}

// restrictThread enforces a ruleset.
func restrictThread(rules uintptr) error {
	// Without this capability, /proc/kcore is closed. The call fails for other users than root, who don't have it.
	_ = unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SYS_RAWIO, 0, 0, 0)

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, rules, 0, 0); errno != 0 {
		return os.NewSyscallError("landlock_restrict_self", errno)
	}
	return nil
}

// allowPath allows access to all below a directory, or the reading of a file.
func allowPath(rules uintptr, path string, access uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil // Nix can't open it either
	}
	defer unix.Close(fd)

	// Landlock rejects the rights of a directory for a file.
	var stat unix.Stat_t
	err = unix.Fstat(fd, &stat)
	isDir := err == nil && stat.Mode&unix.S_IFMT == unix.S_IFDIR
	if !isDir {
		access = unix.LANDLOCK_ACCESS_FS_READ_FILE
	}

	rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	return addRule(rules, unix.LANDLOCK_RULE_PATH_BENEATH, unsafe.Pointer(&rule))
}

func addRule(rules, kind uintptr, rule unsafe.Pointer) error {
	if _, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, rules, kind, uintptr(rule), 0, 0, 0); errno != 0 {
		return os.NewSyscallError("landlock_add_rule", errno)
	}
	return nil
}
