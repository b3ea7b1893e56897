package torture_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/torture"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// tortureMachine is a node with its network namespace, its disk and a service manager. Several faults may hit it at once.
type tortureMachine struct {
	*e2e.Node
	t    *testing.T
	rig  *e2e.Rig
	disk e2e.Disk
	// port is the name of its port at the switch.
	port string

	// A fault locks the part that it changes, so that no other one undoes the change.
	diskInUse, linkRateInUse sync.Mutex

	mu sync.Mutex // for the daemon
	// holds counts the faults that keep the daemon from starting.
	holds int
}

// restartDelay is RestartSec of blixard.service.
const restartDelay = time.Second

// startCluster starts the machines, without any subject.
func (r *tortureRun) startCluster(nodes int) {
	r.say("starting %d machines", nodes)
	r.rig = e2e.NewRig(r.t, nodes)
	r.path = wrapQEMU(r.t) + ":" + os.Getenv("PATH")
	for _, n := range r.rig.Nodes {
		n.Env = append(n.Env, "PATH="+r.path)
		r.machines = append(r.machines, &tortureMachine{Node: n, t: r.t, rig: r.rig, disk: r.rig.Disk(n), port: fmt.Sprint("port", r.rig.Number(n))})
	}
	r.prepareSubjects()
	r.installFirstPrograms()

	r.rig.Start()
	r.requirePreviousVersion()
	r.api = r.dial(r.machines...)
	for _, m := range r.machines {
		r.repeat(restartDelay, m.restartDaemon)
	}
	r.witness = startWitness(r)
	r.repeat(time.Second, r.learnRoles)
}

// dial returns a client of the Unix sockets of some machines. A cut of the network doesn't affect those.
func (r *tortureRun) dial(machines ...*tortureMachine) *client.Client {
	c := client.Dial(socketsOf(machines), nil)
	r.t.Cleanup(c.Close)
	return c
}

func socketsOf(machines []*tortureMachine) (sockets []string) {
	for _, m := range machines {
		sockets = append(sockets, m.Socket())
	}
	return sockets
}

// learnRoles keeps the last answer while the cluster gives none.
func (r *tortureRun) learnRoles() {
	ctx, cancel := context.WithTimeout(r.ctx, briefly)
	defer cancel()
	vm, err := r.api.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: r.vmNames()[0]})
	if err != nil {
		return
	}
	cluster, err := r.api.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil {
		return
	}

	roles := map[torture.Role]string{torture.Writer: vm.Status.GetNode(), torture.Leader: cluster.Status.GetLeader()}
	if mirrors := vm.Status.GetCopyNodes(); len(mirrors) > 0 {
		roles[torture.Mirror] = mirrors[0]
	}
	r.roles.Store(&roles)
}

// restartDaemon starts a daemon that has ended, as systemd does.
func (m *tortureMachine) restartDaemon() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.holds == 0 && !m.Alive() {
		m.Start()
	}
}

// holdDaemon keeps a daemon that ends from being restarted, until release is called.
func (m *tortureMachine) holdDaemon() (release func()) {
	add := func(holds int) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.holds += holds
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

// network returns the namespace of the present boot.
func (m *tortureMachine) network() *netnstest.Namespace {
	return m.rig.Network(m.Node)
}

// powerOff cuts the power of machines at one moment. The caller has locked their disks.
func powerOff(machines ...*tortureMachine) (powerOn func()) {
	var releases []func()
	for _, m := range machines {
		releases = append(releases, m.holdDaemon())
	}

	// A process that saw another one end could still sync its files, or tell a peer.
	for _, m := range machines {
		signalAll(m.processes(), syscall.SIGSTOP)
	}
	for _, m := range machines {
		m.rig.LAN.Unplug(m.rig.Number(m.Node))
		m.disk.CutPower()
	}
	for _, m := range machines {
		m.killEverything()
		m.disk.PowerOn()
		m.saveHelperLogs()
		orPanic(0, hostfs.EmptyDir(m.RunDir))
	}

	return func() {
		for i, m := range machines {
			m.rig.ReplaceNetwork(m.Node)
			releases[i]()
		}
	}
}

func (m *tortureMachine) killEverything() {
	e2e.Eventually(m.t, e2e.BootTimeout, "the end of the processes of "+m.Name, func() error {
		left := m.processes()
		signalAll(left, syscall.SIGKILL)
		if len(left) > 0 {
			return fmt.Errorf("%v exist", left)
		}
		return nil
	})
	orPanic(0, m.KillVMs()) // removes their cgroups
}

// saveHelperLogs appends the logs in the run directory to the daemon's, because a power cut loses them.
func (m *tortureMachine) saveHelperLogs() {
	log := orPanic(os.OpenFile(m.LogFile, os.O_WRONLY|os.O_APPEND, 0))
	defer log.Close()
	_ = filepath.WalkDir(m.RunDir, func(path string, entry fs.DirEntry, err error) error { // files come and go
		if err != nil || !entry.Type().IsRegular() || !strings.HasSuffix(path, "log") {
			return nil
		}
		if content, _ := os.ReadFile(path); len(content) > 0 {
			fmt.Fprintf(log, "--- %s\n%s--- the end of %[1]s\n", path, content)
		}
		return nil
	})
}

// crashLine also matches in the output of an ended router, which the daemon logs as a quoted string.
var crashLine = regexp.MustCompile(`(?m)(^|log="|\\n)(panic|fatal error): .*`)

// crashes returns the panics and violated assertions in the machine's log. A restart or a retry would hide them.
func (m *tortureMachine) crashes() (crashes []string) {
	for _, line := range crashLine.FindAll(orPanic(os.ReadFile(m.LogFile)), -1) {
		crashes = append(crashes, fmt.Sprintf("a program on %s has crashed: %s", m.Name, line))
	}
	for _, line := range m.LoggedBugs() {
		crashes = append(crashes, fmt.Sprintf("the daemon of %s has survived a bug: %s", m.Name, line))
	}
	return crashes
}

// The programs of a machine, as in argv[0].
const (
	daemonProgram      = "blixard"
	shimProgram        = shimproc.Name
	routerProgram      = router.Name
	blockServerProgram = blockserver.Name
	hypervisorProgram  = "qemu-system-x86_64"
)

// hostProcess is a process with its command line.
type hostProcess struct {
	shim.Process
	args []string
}

func (p hostProcess) program() string { return filepath.Base(p.args[0]) }
func (p hostProcess) String() string  { return fmt.Sprintf("%s (%d)", p.program(), p.PID) }

// argument returns the value of the last flag with a name, or "".
func (p hostProcess) argument(flag string) (value string) {
	for i, arg := range p.args[1:] {
		if p.args[i] == flag {
			value = arg
		}
	}
	return value
}

func commandLineOf(pid int) []string {
	cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty for a process that has ended
	return strings.Split(strings.TrimSuffix(string(cmdline), "\x00"), "\x00")
}

// listProcesses returns the processes for whose pid and command line a function is true.
func listProcesses(matches func(pid int, args []string) bool) (list []hostProcess) {
	for _, entry := range orPanic(os.ReadDir("/proc")) {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if args := commandLineOf(pid); args[0] != "" && matches(pid, args) {
			list = append(list, hostProcess{vmdir.Identify(pid), args})
		}
	}
	return list
}

// processes returns the processes that are in the machine's network namespace, or that name its run directory.
// The commands with which the test itself changes that namespace are left out.
func (m *tortureMachine) processes() []hostProcess {
	network := orPanic(os.Readlink(m.network().Path()))
	return listProcesses(func(pid int, args []string) bool {
		if m.isNamedIn(args) {
			return true
		}
		own, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid))
		return own == network && !isInOwnProcessGroup(pid)
	})
}

func (m *tortureMachine) isNamedIn(args []string) bool {
	return slices.ContainsFunc(args, func(arg string) bool { return arg == m.RunDir || strings.Contains(arg, m.RunDir+"/") })
}

func isInOwnProcessGroup(pid int) bool {
	group, _ := syscall.Getpgid(pid)
	return group == syscall.Getpgrp()
}

// processesOf returns the processes of one program.
func (m *tortureMachine) processesOf(program string) []hostProcess {
	return slices.DeleteFunc(m.processes(), func(p hostProcess) bool { return p.program() != program })
}

func signalAll(processes []hostProcess, signal syscall.Signal) {
	for _, p := range processes {
		if vmdir.Alive(p.Process) {
			_ = syscall.Kill(p.PID, signal) // the process may have ended meanwhile
		}
	}
}

// briefly is the time for a request that a healthy cluster answers at once.
const briefly = 20 * time.Second

// blixard runs a command at any node that responds.
func (r *tortureRun) blixard(timeout time.Duration, args ...string) result {
	return r.runCommand(r.command(r.machines, timeout, args...))
}

// command returns a command for some machines. Its arguments don't name them, so it is not one of their processes.
func (r *tortureRun) command(at []*tortureMachine, timeout time.Duration, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(r.ctx, filepath.Join(e2e.ProgramDir(), "blixard"), args...)
	cmd.Env = append(os.Environ(), "BLIXARD_SERVER="+strings.Join(socketsOf(at), ","), "BLIXARD_TIMEOUT="+timeout.String())
	cmd.Env = append(cmd.Env, r.commandEnv...)
	return cmd
}

// runCommand kills a command that has ignored its timeout.
func (r *tortureRun) runCommand(cmd *exec.Cmd) result {
	var out, errs strings.Builder
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Start(); err != nil {
		return result{code: -1, err: err.Error()}
	}

	killer := time.AfterFunc(*tortureTimeout+e2e.BootTimeout, func() {
		r.addProblem("%q has not ended", cmd.Args)
		_ = cmd.Process.Kill()
	})
	defer killer.Stop()
	_ = cmd.Wait() // ProcessState has the result
	return result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
}

// insist repeats a command until it has succeeded, and reports whether it has.
func (r *tortureRun) insist(args ...string) bool { return r.insistAt(r.machines, args...) }

func (r *tortureRun) insistAt(machines []*tortureMachine, args ...string) bool {
	// An earlier attempt may have deleted the object without an answer.
	isDeletion := slices.Contains(args, "delete") || slices.Contains(args, "remove")

	return r.await("blixard "+strings.Join(args, " "), func() error {
		result := r.runCommand(r.command(machines, *tortureTimeout/2, args...))
		if isDeletion && result.code == failure.ExitNotFound {
			return nil
		}
		return result.asError()
	})
}

// result is the exit code and the output of a command.
type result struct {
	code     int
	out, err string
}

func (r result) String() string { return fmt.Sprintf("exit %d\n%s%s", r.code, r.out, r.err) }

// asError returns nil if the command has succeeded.
func (r result) asError() error {
	if r.code == 0 {
		return nil
	}
	return errors.New(r.String())
}
