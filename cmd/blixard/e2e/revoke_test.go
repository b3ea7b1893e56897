package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// oneServer makes the first node only a server, and all others only hosts.
func oneServer(o *options) {
	flags := o.flags
	o.flags = func(i int) []string {
		if i == 1 {
			return append(flags(i), "--role", "server")
		}
		return append(flags(i), "--role", "host")
	}
}

// openStream starts a command and waits for its first line. The result waits until the command is denied.
func (c *Cluster) openStream(code int, why, command string) (awaitDenial func()) {
	c.t.Helper()
	var stderr strings.Builder
	cmd := c.Command(testContext(c.t), strings.Fields(command)...)
	cmd.Stderr = &stderr
	in, errIn := cmd.StdinPipe()
	out, errOut := cmd.StdoutPipe()
	if err := errors.Join(errIn, errOut, cmd.Start()); err != nil {
		c.t.Fatal(err)
	}
	io.WriteString(in, "hello\n")
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		c.t.Fatal(command, cmd.Wait(), stderr.String())
	}
	return func() {
		io.Copy(io.Discard, out)
		cmd.Wait()
		if cmd.ProcessState.ExitCode() != code || !strings.Contains(stderr.String(), why) {
			c.t.Errorf("%s: %v, want %q:\n%s", command, cmd.ProcessState, why, &stderr)
		}
	}
}

// expectStreamsEnd runs commands as a remote user and at the socket of the host n2, and then takes the rights of both.
func (c *Cluster) expectStreamsEnd(t *testing.T, code int, commands ...string) {
	user := laptop(t)
	user.Must(strings.Fields(c.Must("user", "invite", "ann", "--role", "editor"))[1:]...)
	c.Must("user", "update", "local/n2", "--role", "editor")
	var streams []func()
	for _, command := range commands {
		streams = append(streams, user.openStream(code, "permission denied while the request was open: ann was removed", command),
			c.openStream(code, "has the role none", "--server "+c.Node(2).Socket()+" "+command))
	}
	start := time.Now()
	c.Must("user", "remove", "-y", "ann")
	c.Must("user", "update", "local/n2", "--role", "none")
	for _, awaitDenial := range streams {
		awaitDenial()
	}
	t.Log("all streams have ended after", time.Since(start))
	c.Must("user", "update", "local/n2", "--role", "viewer")
	c.Must("--server", c.Node(2).Socket(), "vm", "list") // the host's connections are still usable
}

func TestOpenStreamsEndWithTheReason(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	c.Must(createTicker("web")...)
	c.expectStreamsEnd(t, failure.ExitDenied, "events -f", "logs -f web", "vm list -w")
}

func TestRevocationListsTheServerThatHasMissedIt(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	c.newLogin(t, "ann", "editor")
	c.newLogin(t, "bob", "editor")
	token := c.printedToken("token", "create", "ci")
	if r := c.Run("user", "remove", "-y", "bob"); r.code != 0 || r.err != "" {
		t.Errorf("with all servers: %v", r)
	}

	c.Node(3).Kill()
	warning := []string{"n3: ", "blixard cluster verify-access"}
	c.Fails(0, warning, "user", "update", "ann", "--role", "viewer")
	c.Fails(0, warning, "user", "remove", "-y", "ann")
	c.Fails(0, warning, "token", "revoke", fmt.Sprint(token.Id))

	c.Node(3).Start().Await()
	c.AwaitReady()
	c.Must("cluster", "verify-access")
}

func TestClosingPortsListsTheHostThatHasMissedIt(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	c.Must("network", "allow", "default", "5432", "5433")
	if r := c.Run("network", "allow", "default", "5432", "--remove"); r.code != 0 || r.err != "" {
		t.Errorf("with all hosts: %v", r)
	}

	c.Node(2).Kill()
	warning := []string{"n2: ", "blixard cluster verify-access"}
	c.Fails(0, warning, "network", "allow", "default", "5433", "--remove")
	c.Fails(0, warning, "cluster", "settings", "update", "--block-lan")

	c.Node(2).Start().Await()
	c.AwaitOutput("All nodes", "cluster", "verify-access")
}

func TestGuestOnStatelessHostsIsReachedWithTickets(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := startCluster(t, 3, oneServer)
	pushGuest(c)
	c.Must("--timeout", "120s", "vm", "create", "web", "--memory", "192", "--kernel", "kernel", "--initrd", "guest", "--liveness", "agent")
	c.Await("web", bootTimeout, "is healthy", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	file := filepath.Join(c.dir, "file")
	if err := os.WriteFile(file, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Must("cp", file, "web:/file")
	c.Must("vm", "migrate", "web")
	c.Must("cp", "web:/file", file+".back")
	c.expectStreamsEnd(t, failure.ExitNotRun, "exec -i web -- cat")
}

func TestEvictionRevokesARespondingHost(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease, oneServer)
	c.Must(createTicker("web")...)
	tokenOf := func(n *Node) *Cluster {
		c.Must("user", "update", "local/"+n.Name, "--role", "admin")
		return laptop(t, "BLIXARD_TOKEN="+c.Must("--server", n.Socket(), "token", "create", "of-"+n.Name, "--role", "admin"))
	}
	host := c.HostOf("web")
	stolen := tokenOf(host)
	c.Fails(0, []string{"are revoked", "of-" + host.Name}, "node", "remove", "-y", "--evict", host.Name)
	stolen.Fails(failure.ExitDenied, nil, "vm", "list")
	if out := c.Must("user", "list"); strings.Contains(out, host.Name) {
		t.Error(out)
	}
	c.Await("web", time.Minute, "runs on the other host", func(v *logv1.VM, node string) bool {
		return !strings.HasPrefix(node, host.Name) && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	if len(host.RunningVMs()) > 0 {
		t.Error("the VM runs twice")
	}
	c.Fails(failure.ExitDenied, []string{"this node was removed"}, "--server", host.Socket(), "vm", "list")

	other := c.HostOf("web")
	kept := tokenOf(other)
	c.Must("vm", "delete", "-y", "web")
	c.Fails(0, []string{"stay valid", "of-" + other.Name}, "node", "remove", "-y", other.Name)
	kept.Must("vm", "list")
}

func TestRemovedServerExplainsHowToJoinAgain(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	n := c.Node(2)
	c.Must("node", "remove", "-y", n.Name)
	c.AwaitNoQuorum("was removed", "--server", n.Socket())
	advice := []string{"this node was removed", "cluster join TOKEN"}
	c.Fails(failure.ExitDenied, advice, "--server", n.Socket(), "vm", "list")
	c.Must("--server", n.Address+","+c.Node(1).Address, "vm", "list")
	c.Must("--server", n.Socket(), "cluster", "join", c.invite("--role", "server"))
	c.AwaitReady()
	c.Must("--server", c.Node(1).Socket(), "node", "remove", "-y", "n1") // at its own socket
}

// One host gets the derivation through the server. The other one copies the system and the disk with tickets.
func TestFlakeOnStatelessHostsIsDeployedAndMoved(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 3, oneServer)
	c.Must("deploy", "-y", c.projectFlake(`nixosConfigurations.db = guest { microvm.volumes = [ { image = "data.img"; size = 32; fsType = "raw"; } ]; };`, "boots=no", "marks=yes"))
	before, _ := c.VM("db")
	from := c.HostOf("db")
	c.Must("vm", "migrate", "--offline", "db")
	if vm, node := c.VM("db"); node == from.Name || len(vm.Volumes) != 1 || vm.Volumes[0].Uid != before.Volumes[0].Uid {
		t.Errorf("the VM was on %s, and is on %s with %v", from.Name, node, vm.Volumes)
	}
}
