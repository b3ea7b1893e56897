package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// thirdVote is a cluster of two hosts and an emulated arm64 server.
type thirdVote struct {
	*Cluster
	vote *Node
	// atVote runs the arm64 command line at the socket of that server.
	atVote *Cluster
	notes  string // what the guest has synced to its volume
}

func TestTwoHostsAndArmVoteSurviveEachLoss(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	image := serveForTwoArchitectures(t, "debian")
	c := startThirdVote(t)

	t.Log("the vote gets the first image, so the cluster has no kernel yet")
	compose := filepath.Join(t.TempDir(), "compose.yaml")
	const project = "name: notes\nservices:\n  db: {image: %q, command: sleep infinity, mem_limit: 128m, volumes: ['data:/data']}\nvolumes: {data: {}}\n"
	orPanic(0, os.WriteFile(compose, fmt.Appendf(nil, project, image), 0o644))
	c.atVote.Prints([]string{"its data are on 2 hosts"}, "deploy", "--yes", "-f", compose)
	c.atVote.Prints([]string{"amd64"}, "image", "get", image)
	c.atVote.Must("image", "load", "-i", tinyImage("/imported").writeLayout(t), "--name", "imported")

	first := c.awaitTwoCopies()
	t.Logf("the host %s is lost while %s leads", first.Name, c.Leader().Name)
	c.surviveLossOf(first, func() { c.atVote.Must("pull", image) })

	second := c.awaitTwoCopies()
	if second == first {
		t.Fatalf("the VM is on %s again", first.Name)
	}
	t.Logf("the other host is lost while %s leads", c.Leader().Name)
	c.surviveLossOf(second, func() { c.atVote.Must("pull", image) })

	t.Log("the vote is lost")
	host := c.awaitTwoCopies()
	vm, _ := c.VM("db")
	pid := host.PIDOf(vm)
	c.surviveLossOf(c.vote, func() { c.Must("pull", image) })
	if host.PIDOf(vm) != pid {
		t.Error("the loss of the vote has restarted the VM")
	}
}

// startThirdVote builds Blixard for arm64, and starts the cluster. The vote has no agent, kernel or flags of its own.
func startThirdVote(t *testing.T) *thirdVote {
	emulator, err := exec.LookPath("qemu-aarch64-static")
	if err != nil {
		t.Skip("there is no qemu-aarch64-static: run scripts/setup --slow")
	}
	programs := t.TempDir()
	mustRunInRoot(t, "GOARCH=arm64", "CGO_ENABLED=0", "go", "build", "-ldflags=-w", "-o", programs, "./cmd/blixard")

	// The vote creates the cluster, so it leads at the first loss.
	c := upForImages(t, 3, restartLease, func(o *options) {
		o.change = func(i int, n *Node) {
			if i == 1 {
				n.Program = filepath.Join(programs, "blixard")
				n.Wrapper = []string{emulator}
				n.Flags = nil
				n.Env = []string{"BLIXARD_CACHE=" + programs}
			}
		}
	})
	vote := c.Node(1)

	atVote := *c
	atVote.programs = programs
	atVote.wrapper = vote.Wrapper
	atVote.env = append(slices.Clone(c.env), "BLIXARD_SERVER="+vote.Socket())

	asHost := runAndCapture(t, vote.Command("--role", "host"), "")
	if asHost.code != failure.ExitUsage || !strings.Contains(asHost.err, "guests need x86-64") {
		t.Errorf("a host on arm64: %v", asHost)
	}
	return &thirdVote{Cluster: c, vote: vote, atVote: &atVote}
}

// serveForTwoArchitectures serves one of testImages beside a variant for arm64, and returns the reference of both.
func serveForTwoArchitectures(t *testing.T, name string) string {
	r := startRegistry(t)
	var index v1.ImageIndex = empty.Index
	add := func(architecture string, image testImage) {
		image.architecture = architecture
		r.Add(name+":"+architecture, image)
		platform := &v1.Platform{OS: "linux", Architecture: architecture}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image.buildImage(t), Descriptor: v1.Descriptor{Platform: platform}})
	}
	add("arm64", tinyImage("/arm64"))
	add("amd64", testImages[name])

	r.files.Store("/v2/"+name+"/manifests/latest", static.NewLayer(orPanic(index.RawManifest()), types.OCIImageIndex))
	return r.Host + "/" + name
}

// awaitTwoCopies waits until the VM would survive the loss of its host, and returns that host.
func (c *thirdVote) awaitTwoCopies() (host *Node) {
	c.t.Helper()
	c.AwaitReady()
	client := c.Client()
	c.Eventually(bootTimeout, "two in-sync copies", func() error {
		vm, err := client.API.VM.GetVM(testContext(c.t), &blixardv1.GetVMRequest{Name: "db"})
		if err != nil {
			return err
		}
		if vm.Status.Phase != blixardv1.VMPhase_VM_PHASE_RUNNING || !vm.Status.SurvivesHostLoss {
			return fmt.Errorf("the status is %v", vm.Status)
		}
		host = c.Named(vm.Status.Node)
		return nil
	})
	return host
}

// surviveLossOf cuts off a node, checks that the guest keeps its notes and can write, and starts the node again.
func (c *thirdVote) surviveLossOf(n *Node, meanwhile func()) {
	c.t.Helper()
	c.writeNote("before the loss of " + n.Name)
	n.Lose()
	c.Eventually(bootTimeout, "the guest has all its notes", func() error {
		if r := c.Run("--timeout", "10s", "exec", "db", "cat", "/data/notes"); r.out != c.notes {
			return errors.New(r.String())
		}
		return nil
	})

	c.writeNote("without " + n.Name)
	meanwhile()
	n.Start().Await()
}

func (c *thirdVote) writeNote(note string) {
	c.t.Helper()
	c.Must("exec", "db", "sh", "-c", "echo "+note+" >>/data/notes && sync")
	c.notes += note + "\n"
}
