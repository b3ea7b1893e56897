package e2e

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/vmm/testtier"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/network/router"
)

// Node is a node of a test cluster. The methods fail the test where those of local.Node return an error.
type Node struct {
	local.Node
	t       testing.TB
	cluster *Cluster
	// innerWrapper follows Wrapper, which a rig replaces at each boot.
	innerWrapper []string
}

// Start starts the daemon, for the first time or again.
func (n *Node) Start() *Node {
	n.t.Helper()
	outer := n.Wrapper
	n.Wrapper = slices.Concat(outer, n.innerWrapper)
	err := n.Node.Start()
	n.Wrapper = outer

	n.must(err)
	return n
}

// must fails the test after an error, with the end of the daemon's log.
func (n *Node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatalf("%v\n%s", err, n.LogTail(3000))
	}
}

// Await waits until the daemon responds.
func (n *Node) Await() *Node {
	n.t.Helper()
	n.awaitStatus()
	return n
}

// awaitStatus returns the node's own view of the cluster. A single call of Status can time out on a busy machine.
func (n *Node) awaitStatus() *blixardv1.Cluster {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), stretch(30*time.Second))
	defer cancel()
	status, err := n.Node.Await(ctx)
	n.must(err)
	return status
}

// Join adds the node to the cluster of another node.
func (n *Node) Join(other *Node) {
	n.t.Helper()
	n.Await()
	n.must(n.Node.Join(testContext(n.t), other.Client(), blixardv1.NodeRole_NODE_ROLE_SERVER))
}

// Status returns the node's own view of the cluster.
func (n *Node) Status() (*blixardv1.Cluster, error) { return n.Node.Status(context.Background()) }

// Stop sends SIGTERM to the daemon, and waits for a clean exit. The shims and VMs keep running.
func (n *Node) Stop() {
	n.t.Helper()
	if !n.Alive() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), stretch(20*time.Second))
	defer cancel()
	n.must(n.Node.Stop(ctx))
	if state := n.ExitState(); !state.Success() {
		n.must(fmt.Errorf("%s has stopped with %s", n.Name, state))
	}
}

// Signal sends a signal to the daemon alone.
func (n *Node) Signal(s syscall.Signal) {
	if !n.Alive() {
		return
	}
	if s == syscall.SIGSTOP {
		testtier.StopProcess(n.t, n.PID)
		return
	}
	syscall.Kill(n.PID, s)
}

// Lose kills the whole node as a loss of power would: daemon, shims, VMs and router.
func (n *Node) Lose() {
	n.Kill()
	if err := errors.Join(n.KillVMs(), n.KillRouter()); err != nil {
		n.t.Errorf("kill the VMs of %s: %v", n.Name, err)
	}
}

// KillRouter kills the router, whose tables stay in the kernel.
func (n *Node) KillRouter() error {
	return daemon.EndRouters(context.Background(), n.RunDir, router.Kill)
}

func (n *Node) server() string {
	if n.cluster.tls == nil {
		return n.Socket()
	}
	return n.Address
}

// Local returns a client of the node's Unix socket.
func (n *Node) Local() *client.Client {
	c := n.Dial()
	n.t.Cleanup(c.Close)
	return c
}

// HTTP returns a client that sends requests for https://blixard/ to this node, as an admin.
func (n *Node) HTTP() *http.Client { return &http.Client{Transport: n.Client()} }

// Client returns a client for this node only.
func (n *Node) Client() *client.Client {
	c := client.Dial([]string{n.server()}, n.cluster.tls)
	n.t.Cleanup(c.Close)
	return c
}

// Identity returns the string from which a host derives the names of its cgroups and links.
func (n *Node) Identity() string {
	n.t.Helper()
	s := n.awaitStatus()
	for _, m := range s.GetStatus().GetNodes() {
		if m.GetName() == n.Name {
			return s.GetId() + " " + m.GetUid()
		}
	}
	n.t.Fatalf("%s is not a member: %v", n.Name, s)
	return ""
}

// PIDOf returns the process id of a VM that runs on this node.
func (n *Node) PIDOf(vm *logv1.VM) int {
	n.t.Helper()
	s, ok := n.RunningVMs()[vm.GetUid()]
	if !ok {
		n.t.Fatalf("VM %s does not run on %s", vm.GetName(), n.Name)
	}
	return s.VM.PID
}

// LoggedBugs returns the lines of the log about a panic or a violated assertion that the daemon has survived.
func (n *Node) LoggedBugs() (lines []string) {
	for line := range strings.Lines(n.LogTail(math.MaxInt32)) {
		if strings.Contains(line, "a bug in Blixard has") {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	return lines
}
