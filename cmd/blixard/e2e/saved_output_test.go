package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/tails"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/testtier"
)

// hostServiceAt returns a client that calls another node with the key of this one.
func (n *Node) hostServiceAt(target *Node) hostv1connect.HostServiceClient {
	c := client.Dial([]string{target.Address}, orPanic(mtls.Open(filepath.Join(n.DataDir, "tls"))))
	n.t.Cleanup(c.Close)
	return client.Service(c, hostv1connect.NewHostServiceClient)
}

// awaitSaved waits until one of some servers keeps a text from the present host of a VM or a container, and returns that server.
func (c *Cluster) awaitSaved(name, text string, servers ...*Node) (keeper *Node) {
	c.t.Helper()
	vmName, container := bootspec.SplitName(name)
	vm, _ := c.VM(vmName)
	hasText := func(tail *hostv1.Tail) bool {
		return logv1.Equal(tail.Incarnation, vm.Placement.Incarnation) && strings.Contains(string(tail.Data), text)
	}
	services := map[*Node]hostv1connect.HostServiceClient{}
	for _, server := range servers {
		services[server] = server.hostServiceAt(server)
	}

	c.Eventually(bootTimeout, "the saved output of "+name, func() (last error) {
		for server, service := range services {
			kept, err := service.ListTails(c.t.Context(), &hostv1.ListTailsRequest{VmUid: vm.Uid, Container: container})
			if slices.ContainsFunc(kept.GetTails(), hasText) {
				keeper = server
				return nil
			}
			last = fmt.Errorf("%s has %.300v, %v", server.Name, kept, err)
		}
		return last
	})
	return keeper
}

// expectSaved checks the output of a command, and its note about the output of a host.
func (c *Cluster) expectSaved(pattern string, host *Node, args ...string) {
	c.t.Helper()
	r := c.Run(args...)
	hasNote := regexp.MustCompile(`note: .*` + host.Name + `.*newest lines may be missing`).MatchString(r.err)
	if r.code != 0 || !hasNote || !regexp.MustCompile(pattern).MatchString(r.out) {
		c.t.Errorf("%v: want %q from %s, got exit %d, %s", args, pattern, host.Name, r.code, tailOf(r.String(), 1000))
	}
}

func createScript(name, onHostLoss, script string) []string {
	return []string{"vm", "create", name, "--on-host-loss", onHostLoss, "--memory", "64", "--process", "--", "/bin/sh", "-c", script + "; exec sleep 1000"}
}

func TestOutputOutlivesItsHostAndNoOtherHostTouchesIt(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, oneServer)
	server := c.Node(1)
	c.Must(createScript("web", "wait", "echo last words")...)
	c.awaitSaved("web", "last words", server)
	vm, _ := c.VM("web")
	host := c.HostOf("web")
	other := c.nodes[3-slices.Index(c.nodes, host)]

	forge := func(from *Node, data string) {
		t.Helper()
		update := &hostv1.TailUpdate{VmUid: vm.Uid, Incarnation: vm.Placement.Incarnation, Data: []byte(data)}
		resp, err := from.hostServiceAt(server).SaveTails(t.Context(), &hostv1.SaveTailsRequest{Updates: []*hostv1.TailUpdate{update}})
		if err != nil || resp.Saved[0] {
			t.Errorf("%d bytes from %s: %v, %v", len(data), from.Name, resp, err)
		}
	}
	forge(other, "forged\n")
	forge(host, strings.Repeat("x", tails.MaxBytes+1))
	if _, err := other.hostServiceAt(server).ListTails(t.Context(), &hostv1.ListTailsRequest{VmUid: vm.Uid}); connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("a host reads the output of another: %v", err)
	}

	host.Lose()
	c.expectSaved(`^last words\n$`, host, "logs", "web")
	c.expectSaved(`^20\S+Z last words\n$`, host, "logs", "-t", "web")
	c.expectSaved(`^ords\n$`, host, "logs", "--tail", "5B", "web")
}

func TestSavedOutputAfterTheLossOfTheLeaderAndAMove(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	first := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *Node) bool { return n == first })
	c.Must("node", "cordon", others[0].Name, others[1].Name)
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/web.blixard.yaml", `{name: web, memory: 32MiB, on_host_loss: replace, process: {argv: [/bin/sh, -c, 'echo up; exec sleep 1000']}}`)
	c.Must("deploy", dir, "--yes")
	c.Must(createScript("flood", "wait", "seq 3000000")...)
	c.Must("node", "uncordon", others[0].Name, others[1].Name)

	t.Log("a restarted keeper gets the output of a quiet VM again")
	keeper := c.awaitSaved("web", "up", others...)
	keeper.Stop()
	keeper.Start().Await()
	c.AwaitReady()
	c.awaitSaved("web", "up", others...)
	c.awaitSaved("flood", "3000000", others...)

	t.Log("the host is lost, and a follower continues after the failover")
	first.Lose()
	follower := c.openScreen("logs", "-f", "--project", "shop")
	follower.expect("", `(?s)web \| up.*may be missing.*web \| up`)
	c.expectSaved(`^299\d{4}\n(\d+\n){1000,}3000000\n$`, first, "logs", "flood")
	c.expectSaved(`^up\nup\n$`, first, "logs", "web")
	c.expectOutput(`^up\n$`, "logs", "--tail", "1", "web")
	c.expectOutput(`^up\n$`, "logs", "--no-saved", "web")

	t.Log("the next host is drained")
	second := c.HostOf("web")
	c.awaitSaved("web", "up", others...)
	c.Must("node", "drain", second.Name, "--yes")
	c.awaitOutput(`^up\nup\nup\n$`, "logs", "web")
	c.expectSaved(`^(web \| up\n){3}$`, second, "logs", "--project", "shop")

	t.Log("a new VM of the same name has none of it")
	c.Must("vm", "delete", "-y", "web")
	c.Must(createScript("web", "replace", "echo new")...)
	c.awaitOutput(`^new\n$`, "logs", "web")
}

func TestFollowedLogContinuesAfterItsSavedTail(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	signal := t.TempDir() + "/continue"
	c.Must(createScript("web", "wait", "echo before; until [ -e "+signal+" ]; do sleep 0.2; done; echo after")...)
	c.awaitSaved("web", "before", c.Node(1))

	c.Node(2).Signal(syscall.SIGSTOP)
	putFile(t, signal, "")
	follower := c.openScreen("--server", c.Node(1).Address, "logs", "-f", "web")
	follower.expect("", `before\s+note: n2 does not respond.*missing`)
	c.Node(2).Signal(syscall.SIGCONT)
	if rest := follower.expect("", `(?s).*after`)[0]; strings.Contains(rest, "before") {
		t.Errorf("a line is repeated: %q", rest)
	}
}

func TestOutputOfContainersOutlivesItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 2, oneServer)
	api := c.Node(1).Client().API
	registry := startRegistry(t)
	c.createPod(registry, `
  - {name: a, image: {IMAGE}}
  - {name: b, image: {IMAGE, args: [sh, -c, "echo other; echo problem >&2; sleep 1000"]}}`)
	c.awaitSaved("p/a", "serving", c.Node(1))
	c.awaitSaved("p/b", "problem", c.Node(1))
	c.awaitSaved("p/b", "other", c.Node(1))

	c.Must("run", "-d", "--name", "single", registry.Add("member", podTestImage()))
	c.awaitSaved("single", "serving", c.Node(1))
	c.Eventually(bootTimeout, "the end of the boot", func() error {
		if status := orPanic(api.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "single"})).Status; status.Starting {
			return fmt.Errorf("%v", status)
		}
		return nil
	})

	for _, image := range orPanic(api.Image.ListImages(t.Context(), &blixardv1.ListImagesRequest{})).Images {
		if isOfUser := image.Spec.Container != nil; image.Status.Internal == isOfUser {
			t.Errorf("internal is wrong: %v", image)
		}
	}
	orPanic(api.Snapshot.CreateSnapshot(t.Context(), &blixardv1.CreateSnapshotRequest{Name: "tried", Vm: "single", ValidateOnly: true}))
	if list := c.Must("snapshot", "list"); strings.Contains(list, "tried") {
		t.Errorf("validate_only has created a snapshot: %s", list)
	}

	host := c.Node(2)
	host.Lose()
	c.expectSaved(`^serving\n$`, host, "logs", "single")
	c.expectSaved(`^serving\n$`, host, "logs", "p/a")
	c.expectSaved(`^other\n$`, host, "logs", "p/b")
	c.expectSaved(`a \| serving`, host, "logs", "p")
	if r := c.Run("logs", "p/b"); !strings.HasPrefix(r.err, "problem\n") {
		t.Errorf("standard error: %v", r)
	}
}

func TestOutputOfFlakeAndKernelOutlivesItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 2)
	c.Must("node", "cordon", "n1")
	c.Must("--timeout", "5m", "vm", "create", "flake", "--memory", "192", "--flake", c.writeFlake("one", bootingLines(t)...))
	c.Must(pushGuest(c.Cluster)("kernel")...)
	c.awaitSaved("flake", "tick 1", c.Node(1))
	c.awaitSaved("kernel", "tick 1", c.Node(1))

	c.Node(2).Lose()
	c.expectSaved("tick 1", c.Node(2), "logs", "flake")
	c.expectSaved("tick 1", c.Node(2), "logs", "kernel")
}
