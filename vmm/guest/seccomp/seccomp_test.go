package seccomp

import (
	"encoding/binary"
	"math"
	"testing"

	"github.com/elastic/go-seccomp-bpf/arch"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	allowed = unix.SECCOMP_RET_ALLOW
	denied  = unix.SECCOMP_RET_ERRNO | int(unix.EPERM)
	missing = unix.SECCOMP_RET_ERRNO | int(unix.ENOSYS)
)

// decide runs a filter on a call. The words are big-endian, because this interpreter is for packets.
func decide(t *testing.T, filter program, table *arch.Info, number int, argument uint64) int {
	data := make([]byte, 64)
	binary.BigEndian.PutUint32(data[numberAt:], uint32(number|table.SeccompMask))
	binary.BigEndian.PutUint32(data[archAt:], uint32(table.ID))
	binary.BigEndian.PutUint32(data[argsAt:], uint32(argument))
	binary.BigEndian.PutUint32(data[argsAt+4:], uint32(argument>>32))

	machine, err := bpf.NewVM(filter)
	if err != nil {
		t.Fatal(err)
	}
	action, err := machine.Run(data)
	if err != nil {
		t.Fatal(err)
	}
	return action
}

func TestFilterDecidesAlikeInEachABI(t *testing.T) {
	for _, c := range []struct {
		name, capability, call string
		argument               uint64
		want                   int
	}{
		{"an ordinary call", "", "read", 0, allowed},
		{"a call without its capability", "", "mount", 0, denied},
		{"a call with its capability", "CAP_SYS_ADMIN", "mount", 0, allowed},
		{"a call that no capability allows", "CAP_SYS_ADMIN", "keyctl", 0, denied},
		{"a thread", "", "clone", unix.CLONE_VM | unix.CLONE_THREAD, allowed},
		{"a user namespace", "", "clone", unix.CLONE_VM | unix.CLONE_NEWUSER, denied},
		{"flags that a filter can't read", "", "clone3", 0, missing},
		{"an ordinary socket", "", "socket", unix.AF_INET6, allowed},
		{"a socket to the host", "", "socket", unix.AF_VSOCK, denied},
		{"the same with bits that Linux ignores", "", "socket", 1<<32 | unix.AF_VSOCK, denied},
		{"the last of several rules", "", "personality", 0xffffffff, allowed},
	} {
		filter := compileDefault([]string{c.capability})
		for _, table := range []*arch.Info{arch.X86_64, arch.X32, arch.I386} {
			if got := decide(t, filter, table, table.SyscallNames[c.call], c.argument); got != c.want {
				t.Errorf("%s, on %s: got %#x, want %#x", c.name, table.Name, got, c.want)
			}
		}
	}
}

func TestNewerCallSeemsMissing(t *testing.T) {
	if got := decide(t, compileDefault(nil), arch.X86_64, 9999, 0); got != missing {
		t.Errorf("got %#x", got)
	}
}

func TestFilterFitsKernel(t *testing.T) {
	for _, capabilities := range [][]string{nil, bootspec.CapabilityNames(math.MaxUint64)} {
		if length := len(DefaultFilter(capabilities)) / unix.SizeofSockFilter; length == 0 || length > unix.BPF_MAXINSNS {
			t.Errorf("the filter for %q has %d instructions", capabilities, length)
		}
	}
}
