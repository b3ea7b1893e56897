package torture_test

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// An operator's command may fail or time out among other faults. The operator then takes back only its own request, such
// as a drain, and repairs nothing else.

// operatorTimeout is how long the operator waits for a command that starts guests.
const operatorTimeout = time.Minute

// try runs a command once, and reports whether it has succeeded.
func (s *strike) try(timeout time.Duration, args ...string) bool {
	s.describe("blixard %s", strings.Join(args, " "))
	return s.describeResult(s.blixard(timeout, args...))
}

func (s *strike) describeResult(r result) (hasSucceeded bool) {
	if r.code != 0 {
		s.describe("exit %d: %s", r.code, e2e.TailOf(strings.Join(strings.Fields(r.err), " "), 300))
	}
	return r.code == 0
}

func drain(s *strike) {
	s.try(s.fault.Length, "node", "drain", "--yes", s.victim().Name)
	s.insist("node", "uncordon", s.victim().Name)
}

func migrate(s *strike) {
	args := []string{"vm", "migrate", pick(s.random, s.vmNames())}
	if s.random.IntN(3) == 0 {
		args = append(args, "--offline")
	}
	s.try(operatorTimeout, args...)
}

func restartVM(s *strike) { s.try(operatorTimeout, "vm", "restart", pick(s.random, s.vmNames())) }

func patchGuests(s *strike) { s.try(operatorTimeout, "kernel", "upgrade") }

// endContainer restarts one container of the pod, or ends its program, so that the restart policy must do that.
func endContainer(s *strike) {
	if !slices.Contains(s.vmNames(), e2e.LedgerPod) {
		return
	}
	command := pick(s.random, [][]string{{"restart"}, {"kill", "-s", "TERM"}})
	s.try(operatorTimeout, append(command, pick(s.random, []string{"front", "store"}))...)
}

func deploy(s *strike) {
	if s.shop == nil {
		return
	}
	s.describe("a new version of web")
	s.describeResult(s.runCommand(s.shop.deployCommand(operatorTimeout)))
}

// snapshot takes a snapshot of any VM. Only a VM without data is reverted, because a revert gives up commits.
func snapshot(s *strike) {
	vm := pick(s.random, s.vmNames())
	name := fmt.Sprint("snapshot-", s.random.Uint32())
	if s.try(operatorTimeout, "snapshot", "create", vm, name) && strings.HasPrefix(vm, "web") {
		s.try(operatorTimeout, "snapshot", "restore", "-y", name)
	}
	s.last()
	s.insist("snapshot", "delete", "-y", name)
}

func restartDaemon(s *strike) { s.endDaemons(syscall.SIGTERM, s.victim()) }

// reboot takes the steps of systemd, whose units have time limits too.
func reboot(s *strike) {
	m := s.lockDisk()
	if m == nil {
		return
	}
	defer m.diskInUse.Unlock()
	defer m.holdDaemon()()

	s.describe("blixard node stop-vms on %s", m.Name)
	ctx, cancel := context.WithTimeout(s.ctx, operatorTimeout)
	defer cancel()
	serve := m.Command()
	at := slices.Index(serve.Args, "serve")
	args := slices.Concat(serve.Args[:at], []string{"node", "stop-vms"}, serve.Args[at+1:])
	shutdown := exec.CommandContext(ctx, args[0], args[1:]...)
	shutdown.Env = serve.Env
	shutdown.WaitDelay = time.Second
	s.describeResult(s.runCommand(shutdown))

	_ = s.stopDaemon(m) // the power cut ends a daemon that hangs
	e2e.MustRunTools(s.t, `sync -f "$1"`, m.DataDir)
	s.keepOff(m)
}

// stopDaemon sends SIGTERM to a daemon that is held, and waits for its end.
func (s *strike) stopDaemon(m *tortureMachine) error {
	signalAll(m.processesOf(daemonProgram), syscall.SIGTERM)
	return s.retry("the end of the daemon", operatorTimeout, func() error {
		if left := m.processesOf(daemonProgram); len(left) > 0 {
			return fmt.Errorf("%v runs on %s", left, m.Name)
		}
		return nil
	})
}

// demote takes the vote of a server for a while.
func demote(s *strike) {
	s.try(briefly, "node", "demote", s.victim().Name)
	s.last()
	s.insist("node", "promote", s.victim().Name)
}

// replaceMember empties a node and removes it. Its machine then joins as a new node.
func replaceMember(s *strike) {
	m := s.victim()
	s.describe("%s", m.Name)
	if !s.insist("node", "drain", "--yes", m.Name) || !s.insist("node", "remove", "-y", m.Name) {
		return
	}
	s.last()

	admin := s.dial(s.others()...)
	hasJoined := s.await("the join of "+m.Name, func() error {
		ctx, cancel := context.WithTimeout(s.ctx, operatorTimeout)
		defer cancel()
		return m.Node.Node.Join(ctx, admin, blixardv1.NodeRole_NODE_ROLE_SERVER)
	})
	if hasJoined && s.insistAt(s.others(), "user", "update", "local/"+m.Name, "--role", "admin") {
		s.awaitHealth("after the join")
	}
}

// restoreCluster returns the cluster to a backup of some seconds ago, with the steps of docs/spec/restore.md.
func restoreCluster(s *strike) {
	file := filepath.Join(s.t.TempDir(), "backup")
	s.describe("on %s", s.victim().Name)
	began := s.now()
	if !s.insistAt(s.machines, "cluster", "save-state", "-y", file) {
		return
	}
	s.addOperation(began, torture.Operation{Verb: torture.Backup, Outcome: torture.Done})
	s.last()

	if !s.restoreFrom(file) {
		return
	}

	// A cluster with more than three voters can come back with fewer.
	for _, m := range s.others() {
		s.insist("node", "promote", m.Name)
	}
	s.recoverFromLoss()
}

func (s *strike) restoreFrom(file string) (hasSucceeded bool) {
	s.restoring.Lock()
	defer s.restoring.Unlock()
	defer s.addOperation(s.now(), torture.Operation{Verb: torture.Restore, Outcome: torture.Done})

	// The restore is refused while another old server responds.
	startDaemon := map[*tortureMachine]func(){}
	for _, m := range s.others() {
		startDaemon[m] = m.holdDaemon()
		defer startDaemon[m]()
		if !s.await("the end of the daemon", func() error { return s.stopDaemon(m) }) {
			return false
		}
	}

	server := []*tortureMachine{s.victim()}
	if !s.insistAt(server, "cluster", "restore", "-y", file) || !s.insistAt(server, "cluster", "review-access", "-y") {
		return false
	}
	for _, m := range s.others() {
		startDaemon[m]()
		if !s.insistAt([]*tortureMachine{m}, "cluster", "rejoin", s.victim().Address) {
			return false
		}
	}
	return s.insistAt(server, "cluster", "confirm-off", "-y", "--no-other-machines") && s.insistAt(server, "cluster", "accept-disks", "--all", "-y")
}
