package cli

import (
	"bytes"
	"context"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/rpctest"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
)

// copyCluster is real servers with the real state, whose hosts only send reports.
type copyCluster struct {
	*rpctest.World
	t     *testing.T
	nodes []*rpctest.Node
	// percent is how far the replication sessions bring their copies.
	percent atomic.Uint32
	silent  sync.Map // the ids of hosts that send no reports
}

// newCopyCluster returns a cluster whose hosts are all servers too.
func newCopyCluster(t *testing.T, hosts int) *copyCluster {
	return newMixedCopyCluster(t, hosts, hosts)
}

// newMixedCopyCluster returns a cluster in which only the first hosts are servers.
func newMixedCopyCluster(t *testing.T, hosts, servers int) *copyCluster {
	t.Parallel()
	c := &copyCluster{t: t}
	noKernel := func(context.Context, string, func(string, string) bool) (*hostkernel.Packed, error) { return nil, nil }
	for i := range hosts {
		node := &rpctest.Node{HostOnly: i >= servers, Log: slog.New(slog.DiscardHandler), Containers: &api.Containers{Kernel: noKernel}}
		c.nodes = append(c.nodes, node)
	}
	c.World = rpctest.StartCluster(t, rpctest.NoTLS, c.nodes...)
	for _, n := range c.nodes {
		c.BootHost(n.ID)
		n.Guests.Program = []string{"/bin/true"}
	}
	c.percent.Store(100)
	var reporter sync.WaitGroup
	t.Cleanup(reporter.Wait)
	reporter.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
			for _, n := range c.nodes {
				if _, isSilent := c.silent.Load(n.ID); !isSilent {
					c.ReportVMs(n.ID)
					c.ReportVolumes(n.ID, c.percent.Load())
				}
			}
		}
	})
	return c
}

// trigger is a standard error that calls do when text is written.
type trigger struct {
	all  []byte
	text string
	do   func()
}

func (w *trigger) Write(b []byte) (int, error) {
	w.all = append(w.all, b...)
	if w.do != nil && bytes.Contains(b, []byte(w.text)) {
		w.do()
		w.do = nil
	}
	return len(b), nil
}

// run runs a command, and returns its standard error, followed by its output.
func (c *copyCluster) run(wantCode int, errs *trigger, command string) string {
	c.t.Helper()
	var out bytes.Buffer
	// After the image of 'run', the flags would be arguments of its program.
	args := append([]string{"--server", c.nodes[0].Address, "--timeout", "1m"}, strings.Fields(command)...)
	if code := Run(c.t.Context(), args, strings.NewReader(""), &out, errs); code != wantCode || errs.do != nil {
		c.t.Fatalf("%s: exit code %d, want %d, with the progress %q:\n%s%s", command, code, wantCode, errs.text, errs.all, &out)
	}
	if strings.HasSuffix(command, "-o json") {
		checkOutput(c.t, args, out.String())
	}
	return string(errs.all) + out.String()
}

// want runs a command that must succeed, and matches its output.
func (c *copyCluster) want(command string, patterns ...string) string {
	c.t.Helper()
	return c.match(c.run(0, &trigger{}, command), patterns...)
}

// match checks a text against patterns. A pattern that begins with ! must not match.
func (c *copyCluster) match(text string, patterns ...string) string {
	c.t.Helper()
	for _, p := range patterns {
		if p, isNegated := strings.CutPrefix(p, "!"); regexp.MustCompile("(?m)"+p).MatchString(text) == isNegated {
			c.t.Errorf("the match of %q is %t in:\n%s", p, isNegated, text)
		}
	}
	return text
}

// wantProgress holds new copies at 42% until a command has shown that.
func (c *copyCluster) wantProgress(command, progress string, patterns ...string) {
	c.t.Helper()
	c.percent.Store(42)
	c.match(c.run(0, &trigger{text: progress, do: func() { c.percent.Store(100) }}, command), patterns...)
}

func (c *copyCluster) createVM(flags string) string {
	return "vm create db --kernel sha256:" + c.AnnounceKernel().Digest + " --network none --disk name=root,size=8 " + flags
}

func (c *copyCluster) silence(node int) {
	c.silent.Store(c.nodes[node].ID, true)
	c.SilenceHost(c.nodes[node].ID)
}

func TestCreateVMWaitsForCopiesAndShowsThem(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want("volume create data --size 16 --node n1 -o wide", `^data +16Mi +n1 +- +ready`)
	c.wantProgress(c.createVM("--volume data --copies 2"), "volume data on n1 (writer), n2 (42%)",
		`^Copies of disk root: n1 \(writer\), n2$`, "db starts on n2 with all its data$", "!Warning", `!Volume db\.root`)
	c.want("volume list", `^data +16Mi +- +n1 \(writer\), n2 +db +ready`, "!root")
	c.want("disk list", `^db +root +n1 \(writer\), n2 +ready +persistent\n\z`)
	c.want("vm get db --spec", "^copies: 2$", `!db\.root`)
	c.want("vm get db -o json", `"survives_host_loss": +true`)
	c.want("volume get data -o json", `"state": +"COPY_STATE_READY"`)

	own := regexp.MustCompile(`db\.root\.\S+`).FindString(c.want("disk list -o wide"))
	c.want("volume get db/root", `n1 \(writer\), n2 +db`)
	c.want("events", "copy of db/root", `!db\.root`)
	c.want("volume get "+own, `n1 \(writer\), n2 +db`)
	c.match(c.run(failure.ExitConflict, &trigger{}, "volume update --copies 1 "+own), "is a disk of the VM db")

	c.want("node cordon n2")
	c.want("vm get db", "does not start by itself, although n2 has all its data")
	c.silence(1)
	c.want("volume list", `n1 \(writer\), n2 \(absent\)`)
	c.want("vm get db -o json", `!"survives_host_loss": +true`)
}

// addImage stores a kernel and the image postgres:17.
func (c *copyCluster) addImage(volumes ...string) {
	ref := c.AnnounceKernel()
	file := &blixardv1.ImageRef{Digest: ref.Digest, SizeBytes: ref.SizeBytes}
	image := &logv1.ContainerConfig{References: []string{"postgres:17"}, Architecture: "amd64", Command: []string{"postgres"}, Volumes: volumes}
	for _, cmd := range []*logv1.Command{
		{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.1", Agent: ref.Digest, Kernel: file, Initrd: file}}}},
		{Op: &logv1.Command_AddContainer{AddContainer: &logv1.AddContainerOp{Digest: ref.Digest, Container: image}}},
	} {
		if resp, _ := c.nodes[0].Do(c.t.Context(), cmd); resp[0].GetError() != nil {
			c.t.Fatal(resp[0].Error)
		}
	}
}

func TestRunGivesCopiesToNewVolumes(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.addImage()
	c.wantProgress("run -d --name db --network none --size 64m --copies 2 -v pgdata:/data postgres:17", "n2 (42%)", "db starts on n2 with all its data.\ndb$")
	c.want("volume list", `\ANAME +SIZE +FILLED +COPIES ON +USED BY.*\npgdata +20Gi +- +n1 \(writer\), n2 +db .*\n\z`)
	c.want("disk list", `^db +writable-layer +n1 \(writer\), n2 +ready`)
}

func TestDiskListShowsTheKind(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want(c.createVM("--on-host-loss replace"))
	c.want("disk list", `^db +root .* ephemeral$`)

	c.want("vm update db --on-host-loss wait")
	c.want("disk list", `^db +root .* persistent$`)
}

func TestUpdateOfCopiesAsksForOneRestart(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want(c.createVM("--on-host-loss replace"), "!Copies")
	c.want("vm update db --copies 2", "db needs one restart", "is down until that host returns")
	c.want("disk list", `\AVM.*\ndb +root +n1 \(writer.*\n\z`)
	c.want("vm restart db", "!needs one restart")
	c.wantProgress("vm update db --copies 3", "(42%)", "!needs one restart", "starts on n2 or n3 with all its data$")
	c.want("vm update db --on-host-loss wait", "after 'blixard node confirm-off n1'")
}

func TestFewerCopiesTakeEffectAtOnce(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want(c.createVM("--copies 2"))
	c.want("vm update db --on-host-loss wait", "!extra copies")
	c.want("vm update db --copies 1", "the extra copies of db are deleted without a restart", "!takes effect at the next start")
}

func TestCopiesOnTwoHostsWarnAboutFailover(t *testing.T) {
	c := newCopyCluster(t, 2)
	c.want(c.createVM("--copies 2"), "automatic failover needs three machines", "does not start by itself")
	c.match(c.run(failure.ExitUsage, &trigger{}, "vm update db --copies 0"), "want 1 to 3")
	c.match(c.run(failure.ExitConflict, &trigger{}, "volume create data --size 8 --copies 3"), "the cluster has 2")
}

func TestDrainWaitsForCopies(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want("volume create data --size 16 --node n1")
	c.wantProgress("volume update data --copies 2", "n2 (42%)", `^data +16Mi +n1 \(writer\), n2 +-`)
	c.wantProgress("node drain n2", "waiting for the copies of data to n3 (42%)", "!stays")
	c.want("volume list", `n1 \(writer\), n3 +-`)
	c.want("node drain n3", "the copy of data stays", "no VM to move")
}

func TestDrainWaitsForSystems(t *testing.T) {
	c := newCopyCluster(t, 3)
	for _, node := range c.nodes {
		c.silent.Store(node.ID, true)
	}
	report := func(node int, op *logv1.HostReportOp) {
		host := c.State.Node(c.nodes[node].ID).Host
		op.NodeId = c.nodes[node].ID
		op.BootId = host.BootId
		op.Epoch = host.Epoch
		op.Roots.Revision = host.RootRevision
		c.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
	reportRoots := func(node int, missing ...*logv1.MissingRoot) {
		c.Lock()
		defer c.Unlock()
		c.Apply(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{StandbysOf: []string{"web"}}}})
		report(node, &logv1.HostReportOp{Roots: &logv1.RootReport{Missing: missing}})
	}

	c.Lock()
	spec := &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}},
		Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}},
	}
	c.Apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}})
	built := c.ObserveRunning(c.State.VM("web"))
	built.Runner = &logv1.Runner{StorePath: rpctest.StorePath}
	report(0, &logv1.HostReportOp{Observations: []*logv1.Observation{built}, Roots: &logv1.RootReport{}})
	c.Unlock()
	reportRoots(1)

	fail := func() { reportRoots(2, &logv1.MissingRoot{StorePath: rpctest.StorePath, Error: "no space"}) }
	c.match(c.run(failure.ExitPartial, &trigger{text: "copying the systems of web to n3", do: fail}, "node drain n2"), "n3 can't copy it: no space")
	reportRoots(2)
	c.want("node drain n2", "!systems")
}

// The default timeout of a drain begins again only when its progress changes.
func TestDrainShowsTheLastVerification(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want("volume create data --size 16 --node n1 --copies 2")
	c.HoldsVerifications.Store(true)
	release := &trigger{text: "waiting for the copies of data (verifying 42%)", do: func() { c.HoldsVerifications.Store(false) }}
	c.run(0, release, "node drain n2")
}

func TestRecoverVolumeNeedsConsentAndWaitsForTheLease(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.percent.Store(42)
	c.want("volume create data --size 16 --node n1")
	c.want(c.createVM("--volume data --copies 2 --no-wait"))
	for !strings.Contains(c.want("volume list"), "42%") {
		time.Sleep(10 * time.Millisecond)
	}
	c.match(c.run(failure.ExitConflict, &trigger{}, "volume recover data --from n1"), "!would be lost")
	c.silence(0)
	c.want("volume get data", `n1 \(writer, absent\), n2 \(outdated\)`, "'blixard volume recover data --from n2'")
	c.match(c.run(failure.ExitUsage, &trigger{}, "volume recover data --from n2"), "--yes")
	c.want("volume get data", "!The recovery")
	fence := &trigger{text: "blixard node confirm-off n1", do: func() { c.FenceHost(c.nodes[0].ID) }}
	c.match(c.run(0, fence, "volume recover data --from n2 --yes"), `^data +16Mi +n2 \(writer\)`)
}

// newRottenCluster returns a cluster whose VM db has the volume data, with a mirror on n2 that differs.
func newRottenCluster(t *testing.T) *copyCluster {
	c := newCopyCluster(t, 3)
	c.want("volume create data --size 16 --node n1")
	c.want(c.createVM("--volume data --copies 2"))

	c.Lock()
	defer c.Unlock()
	c.Rot = []*logv1.Extent{{Offset: 1 << 20, Length: 1 << 20}}
	return c
}

func TestVerifyVolume(t *testing.T) {
	t.Run("shows its progress, and equal copies", func(t *testing.T) {
		c := newCopyCluster(t, 3)
		c.want("volume create data --size 16 --node n1 --copies 2")
		c.wantProgress("volume verify data", "n2 (verifying 42%)", "The copy of data on n2 is equal to the writer on n1")
	})
	t.Run("fails on a difference, which others show too", func(t *testing.T) {
		c := newRottenCluster(t)
		const advice = "blixard volume repair data --from HOST"
		c.match(c.run(failure.ExitError, &trigger{}, "volume verify data"), "n2 differs from the writer on n1 within 1.0 MiB", advice)
		c.want("volume list", `n2 \(differs\)`, advice)
		c.want("vm explain db", advice)
	})
	t.Run("fails if a copy falls out of sync", func(t *testing.T) {
		c := newRottenCluster(t)
		c.percent.Store(42)
		drop := &trigger{text: "verifying 42%", do: func() { c.IsDropping.Store(true) }}
		c.match(c.run(failure.ExitConflict, drop, "volume verify data"), "the copy on n2 was not compared")
	})
	t.Run("needs copies", func(t *testing.T) {
		c := newCopyCluster(t, 3)
		c.want("volume create data --size 16 --node n1")
		c.match(c.run(failure.ExitConflict, &trigger{}, "volume verify data"), "no second in-sync copy")
	})
}

func TestRepairVolumeNeedsConsentAndNamesTheSavedVersion(t *testing.T) {
	for _, hosts := range []struct{ from, loser, consequence string }{
		{"n1", "n2", "!restarts"},
		{"n2", "n1", "db would restart"},
	} {
		t.Run("from "+hosts.from, func(t *testing.T) {
			c := newRottenCluster(t)
			repair := "volume repair data --from " + hosts.from
			c.match(c.run(failure.ExitConflict, &trigger{}, repair), "is known to differ")
			c.run(failure.ExitError, &trigger{}, "volume verify data")

			c.match(c.run(failure.ExitUsage, &trigger{}, repair), "--yes", hosts.consequence)
			c.want(repair+" --yes", "!differs", "saved on "+hosts.loser+":")
			c.want("volume verify data", "is equal")
		})
	}
}

func TestSettingsOfCopies(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want("cluster settings", "^default-copies +1 ", "^copy-absence +10m0s ", "^catch-up-rate +100Mi ")
	c.want("cluster settings update --default-copies 2 --copy-absence 1m --catch-up-rate 20MiB", "^default-copies +2 ", "^copy-absence +1m0s ", "^catch-up-rate +20Mi ")
	c.want("cluster settings update --verify-interval 24h", "^verify-interval +24h")
	c.want(c.createVM(""), "starts on n2 with all its data$")
}
