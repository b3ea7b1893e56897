package e2e

import (
	"errors"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A host-only node joins a server-only node, runs VMs and accepts requests.
func TestHostOnlyNodeRunsVMs(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.Add("--role", "server").Start().Await()
	c.Must("cluster", "init", "--lease", "15s", "--renew", "1s")
	c.Authorize()
	c.Add("--role", "host", "--label", "zone=b").Start().Join(c.Node(1))
	c.AwaitReady()
	c.Must("--server", c.Node(2).Address, "vm", "list")
	// The host forwards requests for the settings to a server.
	one := c.Must("cluster", "settings")
	other := c.Must("--server", c.Node(2).Address, "cluster", "settings")
	if one != other || !strings.Contains(one, "lease") {
		t.Errorf("a server says\n%s, and a host\n%s", one, other)
	}
	c.Must("--server", c.Node(2).Address, "cluster", "settings", "update", "--lease", "16s")
	c.Must("cluster", "settings", "update", "--lease", "15s")
	status := c.AwaitOutput("SERVER   ADDRESS", c.Node(2).atSocket("cluster", "status")...)
	if strings.Contains(status, "VCPUS") || strings.Contains(status, "Applied") {
		t.Errorf("the status on a host is:\n%s", status)
	}
	c.Must(createTicker("web", "--require", "zone=b")...)
	if h := c.HostOf("web"); h.Name != "n2" {
		t.Errorf("it is on %s", h.Name)
	}
	c.Must("--server", c.Node(2).Address, "logs", "web")
	vm, _ := c.VM("web")
	pid := c.Node(2).PIDOf(vm)
	c.Node(2).Kill()
	c.Node(2).Start().Await()
	c.AwaitReady()
	c.Await("web", 20*time.Second, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
	if now := c.Node(2).PIDOf(vm); now != pid {
		t.Errorf("it was process %d and is %d", pid, now)
	}
}

func TestRemoveNodeRequiresNoVMs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	c.Must(createTicker("web")...)
	host := c.HostOf("web")
	c.Fails(failure.ExitConflict, []string{"next:"}, "-y", "node", "remove", host.Name)
	c.Must("vm", "delete", "-y", "web")
	if out := c.Must("-y", "node", "remove", host.Name); out != "Node "+host.Name+" is removed\n" {
		t.Errorf("it says %q", out)
	}
	host.Kill()
	if out := c.Must("node", "list", "-o", "name"); strings.Contains(out, host.Name) {
		t.Errorf("who waited for it finds %s", out)
	}
}

// A host is removed as lost while its VM, which has no lease, still runs. confirm-off frees the VM's
// name, and the daemon ends the VM when it returns.
func TestRemovedHostEndsItsVMsOnReturn(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.Add("--role", "server").Start().Await()
	c.Must("cluster", "init", "--lease", shortLeaseTime.String(), "--renew", "600ms")
	host := c.Add("--role", "host").Start()
	host.Join(c.Node(1))
	c.AwaitReady()
	c.Must(createTicker("web")...)
	vm, _ := c.VM("web")
	c.Fails(failure.ExitUsage, []string{"confirmation"}, "node", "remove", "--lost", host.Name)
	c.Fails(failure.ExitUsage, []string{"--lost"}, "-y", "node", "remove", "--off", host.Name)
	c.Fails(failure.ExitConflict, []string{"responds", "off"}, "-y", "node", "remove", "--lost", host.Name)
	c.Fails(failure.ExitConflict, []string{"responds", "off"}, "-y", "node", "confirm-off", host.Name)
	host.Kill()
	c.Must("--no-wait", "-y", "vm", "delete", "web")
	c.Fails(failure.ExitConflict, []string{"still has VMs (1)", "--lost"}, "-y", "node", "remove", host.Name)
	r := c.Run("-y", "node", "remove", "--lost", host.Name)
	remnant := host.Name + "-lost"
	if r.code != 0 || !strings.Contains(r.err, "web") || !strings.Contains(r.out, "blixard node confirm-off "+remnant) {
		t.Fatal(r)
	}
	c.Fails(failure.ExitNotFound, nil, "node", "get", host.Name)
	if v, _ := c.VM("web"); v == nil {
		t.Fatal("the removal has ended what nothing binds")
	}
	c.Must("-y", "node", "confirm-off", remnant)
	c.Eventually(30*time.Second, "web is gone", func() error {
		if r := c.Run("vm", "get", "web"); r.code != failure.ExitNotFound {
			return errors.New(r.String())
		}
		return nil
	})
	runs := func() bool { return host.RunningVMs()[vm.GetUid()].VM.PID != 0 }
	if !runs() {
		t.Fatal("this test shows nothing: the VM is dead already")
	}
	host.Start().Await()
	c.Eventually(20*time.Second, "its VM has ended", func() error {
		if runs() {
			return errors.New("it runs")
		}
		return nil
	})
	c.AwaitNoQuorum("was removed", host.atSocket()...)
}

func TestDaemonNotifiesSystemd(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	n := c.Add()
	path := filepath.Join(n.RunDir, "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	n.Env = append(n.Env, "NOTIFY_SOCKET="+path)
	n.Start().Await()
	received := func() string {
		b := make([]byte, 100)
		l.SetReadDeadline(time.Now().Add(10 * time.Second))
		k, err := l.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		return string(b[:k])
	}
	if s := received(); s != "READY=1" {
		t.Errorf("heard %q", s)
	}
	n.Stop()
	if s := received(); s != "STOPPING=1" {
		t.Errorf("heard %q", s)
	}
}

// A refused join leaves no state, so the node can join with another name and a new request.
func TestJoinAfterRefusedName(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.Add().Start().Await()
	c.Must("cluster", "init")
	n := c.Add()
	n.Name = "n1"
	n.Start().Await()
	token := c.invite()
	c.Fails(failure.ExitConflict, []string{"a node named n1 exists"}, "--server", n.Socket(), "cluster", "join", token)
	n.Kill()
	n.Name = "n2"
	n.Start().Await()
	c.Must("--server", n.Socket(), "cluster", "join", token)
}

// Fresh machines often have the same host name. Nodes that are not given a name get a free one,
// and keep it.
func TestEqualHostNamesGetSuffixes(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var names []string
	for range 3 {
		n := c.Add()
		n.Name = ""
		n.Start().Await()
		if len(names) == 0 {
			c.Must("cluster", "init")
		} else {
			c.Must("--server", n.Socket(), "cluster", "join", c.invite())
		}
		names = strings.Fields(c.Must("node", "list", "-o", "name"))
	}
	if want := []string{names[0], names[0] + "-2", names[0] + "-3"}; !slices.Equal(names, want) {
		t.Fatalf("%v, want %v", names, want)
	}
	last := c.Node(3)
	last.Kill()
	last.Start().Await()
	c.AwaitOutput(names[2], last.atSocket("cluster", "status")...)
}
