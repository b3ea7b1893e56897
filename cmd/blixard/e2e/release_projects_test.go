package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/network/caddy"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests give the present build the projects that a release has run: see release_projects_store_test.go.
// A failure means that an upgrade would hide data, usually because a path or a derived name has changed.

// The archive lacks the kernel and the image of Caddy. So its containers boot the present kernel, and its ingress stays down.
func TestProjectsOfReleaseKeepTheirData(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string) {
		claimProjectsDir(t)
		runTar(t, "-xzf", filepath.Join(release, projectsArchive), "-C", projectsDir, "--numeric-owner")

		t.Run("sheets", func(t *testing.T) { checkStoredSheets(t, projectsDir) })
		t.Run("cluster", func(t *testing.T) {
			s := newScene(t, projectsDir)
			s.resume()
			s.checkProjects()
			s.checkIngressVolume()
			s.checkStoredClusterVersion()
		})
	})
}

// The previous release plays the scene itself, so this cluster also has the files that are too large for the archive.
func TestGuestsOfReleaseRunAfterUpgrade(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := t.TempDir()
	s := newScene(t, dir)
	s.play(buildPrevious(t))
	s.resume()

	t.Log("the guests return by themselves, with the kernel and the agent of the release")
	s.checkStoredFiles()
	s.checkIngressServes()

	s.checkProjects()
	s.Must("vm", "restart", "ingress")
	s.checkIngressServes()
	s.checkStoredClusterVersion()
}

// buildPrevious returns the directory with the programs of the previous release.
func buildPrevious(t *testing.T) string {
	lines := strings.Split(strings.TrimSpace(mustRunInRoot(t, "scripts/build-previous")), "\n")
	return lines[len(lines)-1]
}

// resume starts the present build on the data directories. The image of mail is away at that time.
func (s *scene) resume() {
	image := s.path(storedHostImage)
	orPanic(0, os.Rename(image, image+".away"))

	for _, n := range s.nodes {
		n.Start().Await()
	}
	s.Leader()
	for _, n := range s.nodes {
		s.confirmNewHardware(n)
	}
	s.checkStoredLists(s.Cluster)

	s.t.Log("the host remembers the image of a NixOS VM, and doesn't replace it with an empty one")
	s.Await("mail", bootTimeout, "reacts to the missing image", func(vm *logv1.VM, _ string) bool {
		return vm.GetStatus().GetReason() == string(vocab.DiskMissing) || fileExists(image)
	})
	if fileExists(image) {
		s.t.Errorf("the host has created an empty image in place of %s", storedHostImage)
	}
	orPanic(0, os.Rename(image+".away", image))
}

func (s *scene) checkProjects() {
	s.checkDeletedDisks()
	s.checkNixOS()
	s.checkStoredLogs()

	s.t.Log("the containers have their files with the present agent")
	s.usePresentKernel()
	s.Must("vm", "stop", "box", storedPod, "mail")
	s.Must("vm", "start", "box", storedPod, "mail")
	s.checkStoredFiles()

	s.t.Log("the same sources and flags lead to the same volumes")
	s.checkRunVolume()
	s.checkPlan("ingress", "enable")
	s.checkPlan("deploy", s.path(storedFlake))
	if !s.checkPlan("deploy", s.path(storedShop)) {
		return
	}

	// Only a real deploy fails if it takes a local file for an unsent edit.
	if r := s.Run("deploy", s.path(storedShop)); r.code != 0 {
		s.t.Errorf("the deploy of the unchanged project shop: %v", r)
	}
}

func (s *scene) checkDeletedDisks() {
	for _, stored := range []struct {
		volume, place string
		isInTrash     bool
	}{
		{volume: "deleted", place: "the trash", isInTrash: true},
		{volume: "replaced", place: "the orphaned disks"},
		{volume: "replacement", place: "the orphaned disks"},
	} {
		request := &blixardv1.ListOrphanedDisksRequest{Trash: stored.isInTrash}
		disks := orPanic(s.Node(1).Local().API.Disk.ListOrphanedDisks(testContext(s.t), request)).Disks
		i := slices.IndexFunc(disks, func(disk *blixardv1.OrphanedDisk) bool { return disk.Disk == stored.volume })
		if i < 0 {
			s.t.Errorf("the volume %s is missing from %s: %v", stored.volume, stored.place, disks)
			continue
		}

		s.Must("disk", "restore", disks[i].Node+"/"+disks[i].Id, "from-"+stored.volume)
		s.checkVolumeContent("from-"+stored.volume, namedContent(stored.volume))
	}
}

// checkNixOS requires that db has returned by itself, with its disk, its key and its port.
func (s *scene) checkNixOS() {
	s.awaitProcessOf("db")
	s.awaitOutput("^up\n$", "exec", "db", "echo", "up")
	for _, offset := range []string{storedEarlyOffset, storedLateOffset} {
		s.expectOutput("^"+storedVolumeText+"\n$", "exec", "db", "get", guestDevice, offset)
	}

	s.t.Log("the mirror gets the write that it has missed")
	db, _ := s.VM("db")
	s.awaitEqualCopies(db.Volumes[0].Volume)

	s.checkStoredJSON(s.path(storedHostKey), s.Must("vm", "key", "db", "-o", "json"))
	hashes := regexp.MustCompile(`host key has the hash \w+`).FindAllString(s.Must("logs", "--no-saved", "db"), -1)
	if len(hashes) < 2 || hashes[0] != hashes[len(hashes)-1] {
		s.t.Errorf("the guest of db must get the same key before and after the upgrade: %q", hashes)
	}

	s.t.Log("the floating address leads to the published port")
	s.awaitEcho(s.client, "tcp", net.JoinHostPort(floatingAddresses[0], storedEchoPort))
}

func (c *Cluster) readStored(names ...string) string {
	return string(orPanic(os.ReadFile(c.path(names...))))
}

// checkStoredLogs requires the output of the two starts under the release.
func (s *scene) checkStoredLogs() {
	for _, container := range []string{"box", "web", "worker"} {
		if r := s.Run("logs", "--no-saved", container); strings.Count(r.out, strings.TrimSpace(storedGreeting)) < 2 {
			s.t.Errorf("the log of %s lacks the output under the release: %v", container, r)
		}
	}
}

// usePresentKernel waits until the server has added the kernel of this machine, and chooses it, whatever its distribution is.
func (s *scene) usePresentKernel() {
	var version string
	s.Eventually(bootTimeout, "the server adds its kernel", func() error {
		for _, kernel := range orPanic(stateOf(testContext(s.t), s.Node(1).Local())).Kernels() {
			if kernel.Version != storedKernel {
				version = kernel.Version
				return nil
			}
		}
		return errors.New("the cluster has only the stored one")
	})
	s.Must("kernel", "use", version)
}

func (s *scene) checkStoredFiles() {
	for _, container := range []string{"box", "web", "worker"} {
		s.Eventually(bootTimeout, container+" runs", func() error { return s.Run("cp", container+":/idle", "-").asError() })
	}

	want := map[string]string{
		"box:/local/first":          "local",
		"web:/conf/settings":        "local",
		"web:/motd":                 "welcome",
		"web:/run/secrets/password": "local",
		"worker:/part/first":        "local",
	}
	for _, file := range storedFiles {
		want[file] = file
	}
	for file, content := range want {
		copied := filepath.Join(s.t.TempDir(), "file")
		if r := s.Run("cp", file, copied); r.code != 0 {
			s.t.Errorf("%s is gone: %v", file, r)
		} else if got := string(orPanic(os.ReadFile(copied))); got != content {
			s.t.Errorf("%s has %q, want %q", file, got, content)
		}
	}
}

// checkRunVolume requires that another container with the local directory of box is refused, and is led to its volume.
func (s *scene) checkRunVolume() {
	box, _ := s.VM("box")
	i := slices.IndexFunc(box.Spec.Volumes, func(mount *blixardv1.VolumeMount) bool { return mount.MountPoint == "/local" })
	volume := box.Spec.Volumes[i].Volume
	if volume == storedBoxVolume { // only 0.1.0 has created volumes for such directories
		return
	}

	s.Must("vm", "stop", "box")
	flag := volume + ":/local"
	s.Fails(failure.ExitError, []string{"an earlier run", "-v " + flag}, append([]string{"create"}, boxArgs("next", s.path(storedRunFiles))...)...)
	s.Must("create", "--name", "next", "-m", "64m", "--size", "32m", "-v", flag, "idle")
}

// checkPlan requires that a command would change nothing, and reports whether that is so. The systems of the flake have
// none of Blixard's modules, so unlike those of real NixOS VMs, they stay the same too.
func (s *scene) checkPlan(command ...string) bool {
	r := s.Run(append(command, "--dry-run", "-o", "json")...)
	plan := &blixardv1.DeployPlan{}
	if err := protojson.Unmarshal([]byte(r.out), plan); err != nil || r.code != 0 || len(plan.Items) == 0 {
		s.t.Errorf("%q has no plan: %v", command, r)
		return false
	}

	changes := plan.Warnings
	for _, item := range plan.Items {
		if state := vocab.StateOf(item); state != vocab.ItemUnchanged && state != vocab.ItemNotUp {
			changes = append(changes, fmt.Sprintf("the %s %s is %s: %q, %s", item.Kind, item.Name, state, item.Differences, item.Effect))
		}
	}
	for _, change := range changes {
		s.t.Errorf("the plan of the unchanged project %s: %s", plan.Project, change)
	}
	return len(changes) == 0
}

// checkIngressVolume requires that the present ingress would find the CA of the stored one.
func (s *scene) checkIngressVolume() {
	s.Must("vm", "stop", "ingress")
	dir := filepath.Join(s.t.TempDir(), "data")
	s.Must("volume", "export", caddy.Volume, dir)

	root, err := os.ReadFile(filepath.Join(filepath.Dir(dir), caddy.RootPath))
	if want := s.readStored(storedIngressCA); strings.TrimSpace(string(root)) != strings.TrimSpace(want) {
		s.t.Errorf("the ingress has the CA %q (%v), want %q", root, err, want)
	}
}

// checkIngressServes requires that a visitor who trusts only the stored CA reaches the ingress at the floating address.
func (s *scene) checkIngressServes() {
	s.Eventually(bootTimeout, "the ingress serves "+storedDomain, func() error {
		time.Sleep(time.Second)
		out, err := s.client.Try("curl -sS --noproxy '*' --max-time 60 --cacert %s --connect-to ::%s: https://%s",
			s.path(storedIngressCA), floatingAddresses[0], storedDomain)
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
