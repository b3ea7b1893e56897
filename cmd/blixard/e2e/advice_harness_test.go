package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/testtier"
)

// lanMachine is a machine without any configuration, at whose shell a user follows advice.
type lanMachine struct{ *testbedMachine }

// newMachines returns the machines n1, n2 and so on of one LAN. The test is slow.
func newMachines(t *testing.T, count int) (list []*lanMachine) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	for i := 1; i <= count; i++ {
		m := &lanMachine{bed.On(fmt.Sprint("n", i))}
		m.env = append(slices.DeleteFunc(m.env, func(e string) bool { return strings.HasPrefix(e, "BLIXARD_ALLOW=") }), "BLIXARD_NETWORK_MODE=root")
		list = append(list, m)
	}
	return list
}

func (m *lanMachine) shell(line, input string) result {
	m.t.Helper()
	cmd := m.Shell(line)
	cmd.Args = append(cmd.Args, strings.Fields(line)...) // for checkAdvice; the script ignores them
	return runAndCapture(m.t, cmd, input)
}

// paste runs a line that must succeed.
func (m *lanMachine) paste(line string) result {
	m.t.Helper()
	r := m.shell(line, "")
	if r.code != 0 {
		m.t.Fatalf("%s: %v", line, r)
	}
	return r
}

// refused runs a line that must fail, and print all of words.
func (m *lanMachine) refused(line string, words ...string) result {
	m.t.Helper()
	r := m.shell(line, "")
	for _, w := range words {
		if r.code == 0 || !strings.Contains(r.err, w) {
			m.t.Fatalf("%s: want a failure with %q, got %v", line, w, r)
		}
	}
	return r
}

var advisedCommand = regexp.MustCompile(`'((?:BLIXARD_NAME=\S+ blixard|blixard|mv) [^']*)'|next: +(blixard .*?)(?: confirms it in a script)?\n`)

// follow runs the commands in a text as they are printed, and answers their questions with yes.
func (m *lanMachine) follow(text string) (last result) {
	m.t.Helper()
	commands := advisedCommand.FindAllStringSubmatch(text+"\n", -1)
	if len(commands) == 0 {
		m.t.Fatalf("no command is in %q", text)
	}
	for _, c := range commands {
		last = m.paste(`blixard() { command blixard -y "$@"; }; ` + c[1] + c[2])
	}
	return last
}

// next returns the advice of a failed command. Semicolons separate its alternatives.
func (r result) next(alternative int) string {
	return strings.Split(r.err[strings.LastIndex(r.err, "next:"):], "; ")[alternative]
}

// block adds a firewall with one rule to a hook, until the result is called.
func (m *lanMachine) block(hook, rule string) (open func()) {
	m.t.Helper()
	if _, err := exec.LookPath("nft"); err != nil {
		m.t.Skip("there is no nft: it is in nftables")
	}
	m.namespace.Run("nft 'table inet wall { chain c { type filter hook %s priority -10; %s; }; }'", hook, rule)
	return func() { m.namespace.Run("nft delete table inet wall") }
}

// joinAll creates a cluster on the first machine, and pastes an invitation on each other one.
func joinAll(first *lanMachine, others ...*lanMachine) {
	first.t.Helper()
	first.paste("blixard cluster init")
	for _, m := range others {
		m.paste(first.invitation())
	}
}

func (m *lanMachine) invitation() string {
	m.t.Helper()
	return strings.TrimSpace(m.paste("blixard node invite").out)
}

// createGuest is the start of a command that creates a VM on a machine with a fake hypervisor.
const createGuest = "blixard vm create --hypervisor cloud-hypervisor --memory 192 --kernel ./kernel "

// installFakeHypervisor must be called before the node starts.
func (m *lanMachine) installFakeHypervisor() {
	if !fileExists("/dev/kvm") {
		m.t.Skip("the fake hypervisors need --kvm yes, which requires /dev/kvm")
	}

	orPanic(0, os.Symlink(orPanic(os.Executable()), filepath.Join(m.programs, fakevmm.CloudHypervisor)))
	orPanic(0, os.WriteFile(filepath.Join(m.home, "kernel"), []byte("\x7fELF of a fake guest"), 0o600))
	m.env = append(m.env, "BLIXARD_KVM=yes")
}
