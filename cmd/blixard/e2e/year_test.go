package e2e

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corebackup "github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// yearProject has a service whose volume has two copies. Each start appends the version of its image to a file.
const yearProject = `
services:
  app:
    image: IMAGE
    command: [sh, -c, 'cat /version >>/data/versions; exec /serve']
    restart: always
    mem_limit: 64m
    healthcheck: {test: [CMD, cat, /data/versions], interval: 1s, timeout: 20s, start_period: 1m, start_interval: 500ms}
    volumes: [data:/data]
volumes:
  data:
`

// year is a cluster of three nodes with one project, whose periods are seconds instead of weeks.
type year struct {
	*Cluster
	registry *Registry
	hook     *webhook
	// kernels is the directory in which the servers find their kernel.
	kernels           string
	templates         string
	repository, sheet string
	composeFile       string
	// releases has the references of the deployed images, the first one first.
	releases []string
}

// TestAYearInService checks that routine work leaves nothing behind, and raises no alert.
func TestAYearInService(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	y := startYear(t)

	y.deployAndBackUp(3)
	y.Must("pull", y.releases[0])
	y.Must("tag", y.releases[1], "app:good")

	y.rebootHost()
	y.deployAndBackUp(2)

	y.upgradeKernel()
	y.deployAndBackUp(1)

	y.drill()
	y.deployAndBackUp(6)

	// By now, the history of the VM is full, and has only the new kernel.
	summer := y.takeStock()
	y.deployAndBackUp(8)
	winter := y.takeStock()
	for _, what := range slices.Sorted(maps.Keys(winter)) {
		t.Logf("%-40s %4d %4d", what, summer[what], winter[what])
		if winter[what] > summer[what] {
			t.Errorf("%s: %d after 12 deploys, and %d after 20", what, summer[what], winter[what])
		}
	}

	t.Log("the data have survived, and so has the image for a rollback")
	y.Must("project", "rollback", "-y", "shop")
	versions := slices.Compact(strings.Fields(y.Must("exec", "app", "cat", "/data/versions")))
	if len(versions) != 21 || versions[20] != "19" {
		t.Errorf("these versions have run: %v", versions)
	}

	t.Log(y.Must("system", "df"))
	y.wantNoAlerts()
	if got := y.hook.received(); strings.Count(got, "\n") != 1 {
		t.Errorf("the webhook has got more than its test:\n%s", got)
	}
}

func startYear(t *testing.T) *year {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a node another boot id")
	}
	if installed, _ := filepath.Glob("/lib/modules/*/kernel"); len(installed) > 0 {
		t.Skip("the servers would prefer the kernel of this machine")
	}

	y := &year{registry: startRegistry(t), kernels: t.TempDir(), composeFile: filepath.Join(t.TempDir(), "compose.yaml")}
	y.templates = filepath.Join(t.TempDir(), "templates")
	installKernel(t, y.kernels, "1")
	y.Cluster = upForImages(t, 3, func(o *options) {
		o.change = func(_ int, n *Node) {
			n.Env = append(n.Env, "BLIXARD_CACHE="+y.kernels, "BLIXARD_TEMPLATE_DIR="+y.templates)
		}
	})
	y.Must("cluster", "settings", "update", "--image-retention", "10s", "--trash-requested", "10s", "--trash-inferred", "10s")
	y.hook = y.startWebhook()

	y.repository, y.sheet = y.enableBackups()
	y.awaitPruning()
	weakenKey(t, y.repository, y.sheet)
	y.Must("backup", "enable", "--keep-hours", "0", "--keep-daily", "1", "--keep-weekly", "0", "--keep-monthly", "0")
	return y
}

// deployAndBackUp deploys some new images, and makes a backup after each.
func (y *year) deployAndBackUp(count int) {
	for range count {
		version := fmt.Sprint(len(y.releases) + 1)
		image := y.registry.Add("app:"+version, smallImage(version))
		y.releases = append(y.releases, image)
		putFile(y.t, y.composeFile, strings.ReplaceAll(yearProject, "IMAGE", image))

		// The pruning of the previous night overlaps this deploy.
		begin := time.Now()
		y.Must("deploy", "-y", "-p", "shop", "-f", y.composeFile)
		y.backUp()
		y.t.Logf("release %s is deployed and backed up after %v", version, time.Since(begin).Round(time.Second))
	}
}

// rebootHost shuts down the machine of the VM, and starts it with another boot id.
func (y *year) rebootHost() {
	y.awaitPruning()
	host := y.HostOf("app")
	y.shutDown(host)
	host.Stop()
	host.Lose()
	host.startWithNewBootID()
	y.AwaitReady()
	y.Await("app", bootTimeout, "runs again", func(vm *logv1.VM, _ string) bool { return vm.Status.Reason == "Running" })
}

// upgradeKernel gives a server a new kernel, and restarts the VM with it.
func (y *year) upgradeKernel() {
	y.awaitPruning()
	patched := &patchedCluster{Cluster: y.Cluster, cache: y.kernels}
	patched.upgradeServer("2")
	y.AwaitReady()
	y.Prints([]string{"Restarted 1 VM"}, "kernel", "upgrade")
}

// drill brings the last backup back on a spare machine, which it then removes.
func (y *year) drill() {
	y.awaitPruning()
	spare, report := y.runDrill(y.sheet)
	y.t.Log(report)

	versions := strings.Fields(spare.Must("exec", "app", "cat", "/data/versions"))
	if newest := fmt.Sprint(len(y.releases)); !slices.Contains(versions, newest) {
		y.t.Errorf("the drill has the versions %v, but not %s", versions, newest)
	}
	spare.deleteMachines()
}

// takeStock waits until the periods have ended, and counts the records of the state, and the files of the nodes and the repository.
func (y *year) takeStock() map[string]int {
	y.awaitPruning()
	y.Eventually(3*time.Minute, "the old images are deleted", y.checkImages)

	stock := map[string]int{}
	state := orPanic(stateOf(testContext(y.t), y.Client()))
	state.Records(func(key string, _ []byte) {
		prefix, _, _ := strings.Cut(key, "/")
		if !slices.Contains(limitedRecords, prefix) {
			stock["records "+prefix]++
		}
	})
	if state.BackupStatus(corebackup.PruningUID).GetFailed() != nil {
		y.t.Errorf("the pruning has failed: %v", state.BackupStatus(corebackup.PruningUID))
	}

	for _, node := range y.nodes {
		countFiles(stock, node.Name+" ", node.DataDir)
		countFiles(stock, node.Name+" run ", node.RunDir)
	}
	countFiles(stock, "templates ", y.templates)
	countFiles(stock, "repository ", y.repository)

	// restic packs the same data into more or fewer files, and caches some of them.
	maps.DeleteFunc(stock, func(what string, _ int) bool {
		return what == "repository data" || strings.HasSuffix(what, " backup/cache")
	})
	stock["repository MiB"] = int(y.repositoryBytes() >> 20)
	return stock
}

// limitedRecords are the prefixes of answers, events and the deletions for watchers. Their limits are beyond this test: see record.Limits.
var limitedRecords = []string{"d", "e", "r"}

// checkImages returns an error unless the cluster and each node have exactly the images that a user or a rollback needs.
func (y *year) checkImages() error {
	const generations = 6
	want := slices.Concat(y.releases[:2], y.releases[len(y.releases)-generations:])

	api := y.Client().API
	var stored []string
	for _, image := range orPanic(api.Image.ListImages(testContext(y.t), &blixardv1.ListImagesRequest{})).Images {
		stored = append(stored, image.Spec.Container.GetReferences()...)
	}
	stored = slices.DeleteFunc(stored, func(reference string) bool { return !slices.Contains(y.releases, reference) })
	if !slices.Equal(slices.Sorted(slices.Values(stored)), slices.Sorted(slices.Values(want))) {
		return fmt.Errorf("the cluster has %v, want %v", stored, want)
	}

	for _, node := range orPanic(api.Node.MeasureSpace(testContext(y.t), &blixardv1.MeasureSpaceRequest{Verbose: true})).Nodes {
		if images := node.Usage[0]; int(images.TotalCount) != len(want) {
			return fmt.Errorf("%s has %v", node.Node, images.Items)
		}
	}
	return nil
}

// countFiles adds the files below root to stock, by their directory of the first or second level.
func countFiles(stock map[string]int, label, root string) {
	filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return nil
		}

		elements := strings.Split(filepath.Dir(orPanic(filepath.Rel(root, path))), "/")
		depth := 1
		if elements[0] == "host" || elements[0] == "backup" {
			depth = min(2, len(elements))
		}
		stock[label+strings.Join(elements[:depth], "/")]++
		return nil
	})
}
