package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitNoLeftovers waits until nothing of a failed restore or of a check is left in the state.
func (c *Cluster) awaitNoLeftovers() {
	c.t.Helper()
	c.Eventually(2*time.Minute, "the temporary resources are deleted", func() error {
		state := orPanic(stateOf(testContext(c.t), c.Client()))
		for volume := range state.Volumes {
			if volume.IsStaged() || strings.HasPrefix(volume.Name, "verify") {
				return fmt.Errorf("the volume %s is left", volume.Name)
			}
		}
		if names := c.Must("vm", "list") + c.Must("network", "list") + c.Must("secret", "list"); strings.Contains(names, "verify") {
			return fmt.Errorf("some of these are left: %s", names)
		}
		return nil
	})
}

// writeCounter writes the project shop. Its VM counts its starts in a file, beside 3 MiB of random data.
func writeCounter(t *testing.T, prelude string) (dir string) {
	dir = filepath.Join(t.TempDir(), "shop")
	putFile(t, dir+"/db.blixard.yaml", `name: db
memory: 32MiB
process:
  argv: [/bin/sh, -c, '`+prelude+` [ -f data ] || head -c 3M /dev/urandom >data; echo >>starts; echo start $(wc -l <starts); exec sleep 10000']
`)
	return dir
}

func TestBackupRestoreInPlace(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := writeCounter(t, "")
	c.Must("deploy", "-y", dir)
	c.enableBackups()
	c.Must("restart", "db")
	c.awaitOutput(`start 2\s*$`, "logs", "--no-saved", "db")

	c.mustPrint([]string{"vm db", "n1 replaced", "These VMs will restart with the restored data: db"}, "backup", "restore", "shop")
	c.awaitOutput(`(?s)start 2.*start 2\s*$`, "logs", "--no-saved", "db")
	c.AwaitOutput("db", "disk", "list", "--orphaned")
	c.Must("deploy", dir, "--dry-run", "--exit-code")
}

func TestBackupRestoreWaitsForADeploy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("deploy", "-y", writeCounter(t, ""))
	c.enableBackups()

	// Nothing renews this lock, so the restore gets it in the end.
	orPanic(c.Client().API.Session.CreateSession(testContext(t), &blixardv1.CreateSessionRequest{Lock: rollout.Lock("shop")}))
	if r := c.Run("backup", "restore", "db"); r.code != 0 || !strings.Contains(r.err, "Waiting") {
		t.Error(r)
	}
}

func TestComposeFileSetsTheBackupSchedule(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	dir := filepath.Join(t.TempDir(), "shop")
	putFile(t, dir+"/compose.yaml", `services:
  db:
    image: `+image+`
    volumes: ["data:/data", "cache:/cache"]
    x-blixard: {backup: hourly}
volumes:
  data: {}
  cache: {x-blixard: {backup: "off"}}
`)
	c.Must("deploy", dir)
	c.enableBackups()

	if saved := c.newestBackup("db").Volumes; !slices.Contains(saved, "shop_data") || slices.Contains(saved, "shop_cache") {
		t.Errorf("the backup has the volumes %q", saved)
	}
	c.mustPrint([]string{"hour", "shop_cache"}, "backup", "status", "-o", "json")
}

func TestProjectRestoreSparesAResourceThatHasOptedOut(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	writeWorkers(t, dir, "one", 2)
	c.Must("deploy", "-y", dir)
	c.enableBackups()
	c.Must("vm", "update", "web-2", "--backup", "off")
	c.backUp("web-1")

	c.expectOutput(`^web-1\n$`, "backup", "restore", "shop", "--dry-run", "-o", "name")
}

func TestFailedBackupRestoreChangesNothing(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("deploy", "-y", writeCounter(t, `trap "" TERM;`)) // each stop takes the whole grace period
	repository, _ := c.enableBackups()
	before, _ := c.VM("db")
	expectOldData := func(starts int) {
		t.Helper()
		c.awaitNoLeftovers()
		c.awaitOutput(fmt.Sprintf(`start %d\s*$`, starts), "logs", "--no-saved", "db")
		c.expectOutput(`^$`, "disk", "list", "--orphaned", "-o", "name")
		if vm, _ := c.VM("db"); !vm.Run || vm.Volumes[0].Uid != before.Volumes[0].Uid {
			t.Fatalf("the VM is %v", vm)
		}
	}

	c.Fails(failure.ExitNotFound, []string{"no backup of", "or earlier"}, "backup", "restore", "db", "--at", "1w")
	c.Fails(failure.ExitConflict, []string{"a process of its host"}, "backup", "verify", "db")

	// The command is killed at the worst time: the data are copied, and the VM is stopping.
	killed := c.Command(t.Context(), "backup", "restore", "db")
	orPanic(0, killed.Start())
	c.Await("db", 3*time.Minute, "is stopping", phaseIs(logv1.Phase_PHASE_STOPPING))
	orPanic(0, killed.Process.Kill())
	_ = killed.Wait()
	plan := c.Must("backup", "restore", "db", "--dry-run")
	_, giveUp, _ := strings.Cut(plan, "To give that copy up: blixard ")
	c.Must(append(strings.Fields(giveUp), "-y")...)
	expectOldData(2)

	// The largest file of the repository has the random data.
	sizeOf := func(file string) int { return int(orPanic(os.Stat(file)).Size()) }
	pack := slices.MaxFunc(orPanic(filepath.Glob(repository+"/data/*/*")), func(a, b string) int { return sizeOf(a) - sizeOf(b) })
	content := orPanic(os.ReadFile(pack))
	content[len(content)/2] ^= 1
	orPanic(0, os.Chmod(pack, 0o600))
	putFile(t, pack, string(content))
	t.Log(c.Fails(failure.ExitConflict, []string{"nothing was restored", "damaged"}, "backup", "restore", "db"))
	expectOldData(2)

	orPanic(0, os.Rename(repository, repository+".away"))
	t.Log(c.Fails(failure.ExitConflict, []string{"repository"}, "backup", "restore", "db"))
	expectOldData(2)
}

// shopWithChecks is healthy only with the right data and secret, and if web finds db under its name.
const shopWithChecks = `services:
  db:
    image: IMAGE
    mem_limit: 64m
    command: [sh, -c, '[ -f /data/orders ] || echo none >/data/orders; cat /data/orders; exec sleep infinity']
    volumes: ["data:/data"]
    secrets: [password]
    ports: ["PORT:80"]
    healthcheck: {test: "grep -q sesame /run/secrets/password && grep -v broken /data/orders", interval: 2s, retries: 5}
  web:
    image: IMAGE
    mem_limit: 64m
    depends_on: [db]
    healthcheck: {test: "getent hosts db", interval: 2s, retries: 20}
volumes:
  data: {}
secrets:
  password: {file: ./password}
`

func TestBackupRestoreAndVerifyOfAComposeProject(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.env = append(c.env, "BLIXARD_TIMEOUT=10m")
	dir := filepath.Join(t.TempDir(), "shop")
	putFile(t, dir+"/password", "sesame")
	putFile(t, dir+"/compose.yaml", strings.NewReplacer("IMAGE", image, "PORT", fmt.Sprint(freePort(t))).Replace(shopWithChecks))
	c.Must("deploy", dir)

	write := func(value string) { c.Must("exec", "db", "sh", "-c", "echo "+value+" | tee /data/orders >/in-layer") }
	expectGoodData := func() {
		t.Helper()
		c.expectOutput("^good\ngood\nsesame$", "exec", "db", "cat", "/data/orders", "/in-layer", "/run/secrets/password")
		c.mustEventually("deploy", dir, "--dry-run", "--exit-code")
	}
	write("good")
	c.enableBackups()
	good := c.newestBackup("shop").Id
	goodData := c.newestBackup("shop_data").Id
	write("broken")
	c.backUp("db")

	verified := c.Run("backup", "verify", "shop", "--at", good)
	if verified.code != 0 || !strings.Contains(verified.err, "db is healthy") || !strings.Contains(verified.err, "web is healthy") {
		t.Fatal(verified)
	}
	t.Log(verified)
	t.Log(c.Fails(failure.ExitError, []string{"db from the backup", "health check fails", "broken"}, "backup", "verify", "db"))
	c.awaitNoLeftovers()
	c.expectStarts("db 1/1, web 1/1", "db", "web")

	c.Must("backup", "restore", "shop_data", "--at", goodData, "--name", "old-data")
	c.expectOutput("^good\n$", "run", "--rm", "-v", "old-data:/old", image, "cat", "/old/orders")

	t.Log(c.Must("backup", "restore", "shop", "--at", good))
	expectGoodData()
	c.AwaitOutput("shop_data", "disk", "list", "--orphaned")

	// Only the repository has the VMs, the volume, the network, the secret and the image now.
	c.Must("project", "delete", "shop", "--volumes", "--yes")
	c.mustEventually("image", "delete", image)
	c.awaitOutput("^old-data\n$", "volume", "list", "-o", "name")
	t.Log(c.Must("backup", "restore", "shop", "--at", good))
	expectGoodData()
}

func TestDeletedFlakeVMReturnsWithItsHostKey(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	boot := append(bootingLines(t), "hostkey=yes", "disk=16")
	c := startNixCluster(t, 1)
	c.Must("vm", "create", "web", "--flake", c.projectFlake(`nixosConfigurations.web = guest { };`, boot...))
	c.awaitBoots("web", "web-one", 1)
	key := c.Must("vm", "key", "web")
	c.enableBackups()

	c.Must("vm", "delete", "-y", "web")
	t.Log(c.Must("backup", "verify", "web"))
	c.Must("backup", "restore", "web")
	c.awaitBoots("web", "web-one", 1)
	if restored := c.Must("vm", "key", "web"); restored != key {
		t.Errorf("the key is %s, want %s", restored, key)
	}
	c.awaitNoLeftovers()
}

func TestBackupRestoreThatLeavesOutADeviceIsPartial(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("deploy", "-y", writeCounter(t, "pwd;"))
	c.awaitOutput(`start 1`, "logs", "--no-saved", "db")
	directory := strings.Fields(c.Must("logs", "--no-saved", "db"))[0]
	if err := syscall.Mknod(directory+"/whiteout", syscall.S_IFCHR, 0); err != nil {
		t.Skip(err)
	}
	c.enableBackups()

	c.Fails(failure.ExitPartial, []string{`the device "whiteout" in the disk directory of db`}, "backup", "restore", "db")
	c.awaitOutput(`start 2\s*$`, "logs", "--no-saved", "db")
}
