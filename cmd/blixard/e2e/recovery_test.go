package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestSheetRestoresClusterOnNewMachine(t *testing.T) {
	guestFiles(t)
	t.Parallel()
	old := startCluster(t, 1)
	create := pushGuest(old)
	archive := old.createRandomVolume("archive")
	old.Must("volume", "create", "unused", "--size", "8")
	old.Must(create("web", "--disk", "name=data,size=8", "--cmdline", "blixard.note=data")...)
	old.awaitTick("web", 1)
	web, _ := old.VM("web")
	_, sheet := old.enableBackups()
	old.deleteMachines()

	c := startEmptyMachine(t)
	c.Fails(0, []string{"archive", "web/data", "never used", "tokens: test"}, "cluster", "restore", "-y", sheet)
	c.awaitRestored()
	c.awaitTick("web", 1)
	c.AwaitOutput(fmt.Sprintf("disk data of %d holds %q", 8<<20, "uid="+web.Uid+" attempt=1"), "logs", "--no-saved", "web")
	c.checkVolumeContent("archive", archive)

	c.Fails(failure.ExitConflict, []string{"needs no restore"}, "cluster", "restore", "-y", sheet)
}

func TestRestoreFromSheetLosesNothingToFaults(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 1)
	host := old.joinPlainHost()
	archive := old.createRandomVolume("archive")
	old.createRandomVolume("scratch")
	old.Must("volume", "update", "scratch", "--backup", "off")
	repository, sheet := old.enableBackups()

	c := startEmptyMachine(t)
	restore := []string{"cluster", "restore", "-y", sheet}
	c.Fails(failure.ExitConflict, []string{"the old cluster is still running"}, restore...)
	old.Node(1).Lose()

	t.Log("until the confirmation, the repository is only read")
	untouched := describeTree(repository)
	mistyped := editedSheet(t, sheet, "password: ", "password: x")
	c.Fails(failure.ExitConflict, []string{"correct the password in the sheet"}, "cluster", "restore", "-y", mistyped)
	c.Fails(failure.ExitNotFound, []string{"no backup"}, append(restore, "--at", "2020-01-01")...)
	c.Fails(failure.ExitUsage, []string{"archive", "accept-disks", "needs a confirmation"}, "cluster", "restore", sheet)
	if id := c.Node(1).awaitStatus().Id; id != "" || describeTree(repository) != untouched {
		t.Fatalf("the node is in the cluster %q, and the repository is now\n%s\nwant\n%s", id, describeTree(repository), untouched)
	}

	t.Log("an old host interrupts the restore, and the repository moves")
	c.Fails(failure.ExitConflict, []string{host.Name + " responds"}, restore...)
	old.deleteMachines()
	moved := repository + "-moved"
	orPanic(0, os.Rename(repository, moved))
	c.Fails(failure.ExitConflict, []string{"correct the target in the sheet"}, restore...)
	sheet = editedSheet(t, sheet, repository, moved)

	t.Log("the data are damaged until after a restart")
	repair := damageLargestFile(moved)
	c.Must("cluster", "restore", "-y", sheet)
	c.AwaitOutput("backup restore volume/archive --at", "cluster", "restore")
	c.Node(1).Kill()
	repair()
	c.Node(1).Start().Await()
	c.Must("cluster", "accept-disks", "--empty", "scratch", "-y")
	c.awaitRestored()
	c.checkVolumeContent("archive", archive)

	t.Log("the same sheet restores the restored cluster, also after a change of its keys")
	c.Must("cluster", "ca", "replace", "-y")
	later := c.createRandomVolume("later")
	c.backUp()
	c.deleteMachines()

	third := startEmptyMachine(t)
	third.Fails(failure.ExitUsage, []string{"add --generation 1 for"}, "cluster", "restore", sheet)
	putFile(t, filepath.Join(moved, "snapshots", strings.Repeat("0", 64)), strings.Repeat("damaged", 20))
	third.Fails(failure.ExitConflict, []string{"may be the newest one"}, "cluster", "restore", "-y", sheet)
	third.Fails(0, []string{"may be newer than these"}, "cluster", "restore", "-y", "--at", "today", sheet)
	third.awaitRestored()
	third.checkVolumeContent("archive", archive)
	third.checkVolumeContent("later", later)
}

// The disks of both VMs would fit on the first machine, but the VMs would not.
func TestRestoredVMsStartAsHostsJoin(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 2)
	old.createBootCounter("first")
	old.createBootCounter("second")
	_, sheet := old.enableBackups()
	old.deleteMachines()

	c := startEmptyMachine(t)
	c.Must("cluster", "restore", "-y", sheet)
	c.AwaitOutput("<boot boot>", "logs", "--no-saved", "first")
	c.mustPrint([]string{"a host with room for it"}, "vm", "explain", "second")
	c.mustPrint([]string{"still lack their data: 1"}, "cluster", "status")

	c.tls = old.tls // the token is back
	c.Add().Start().Join(c.Node(1))
	c.awaitRestored()
	c.AwaitOutput("<boot boot>", "logs", "--no-saved", "second")
	if host := c.HostOf("second").Name; host != "n2" {
		t.Errorf("the second VM is on %s, want the new n2", host)
	}
}

func TestEarlierBackupReplacesDamagedOneInRestoredCluster(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 1)
	old.createBootCounter("web")
	repository, sheet := old.enableBackups()
	beforeDamage := time.Now().Format(time.RFC3339)

	old.Must("vm", "restart", "web")
	old.AwaitOutput("<boot boot>", "logs", "--no-saved", "web")
	web, _ := old.VM("web")
	putFile(t, filepath.Join(old.writersFile(web.Volumes[0].Volume), "large"), string(randomMiB(2)))
	time.Sleep(time.Second) // --at has whole seconds
	old.backUp()
	old.deleteMachines()
	damageLargestFile(repository)

	c := startEmptyMachine(t)
	c.Must("cluster", "restore", "-y", sheet)
	c.AwaitOutput("backup restore vm/web --at", "vm", "explain", "web")
	c.Must("backup", "restore", "-y", "vm/web", "--at", beforeDamage)
	c.awaitRestored()
	c.AwaitOutput("<boot boot>", "logs", "--no-saved", "web")
}

// The only server is lost with its VM. A host has a newer disk than the backups.
func TestSheetPopulatesOnlyVolumesThatHaveNotSurvived(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 1)
	old.createBootCounter("lost")
	host := old.joinPlainHost()
	old.createBootCounter("survivor")
	_, sheet := old.enableBackups()
	old.Must("vm", "restart", "survivor")
	old.AwaitOutput("<boot boot>", "logs", "--no-saved", "survivor")
	old.Node(1).Lose()

	c := startEmptyMachine(t)
	c.Fails(failure.ExitConflict, []string{"--state-only"}, host.atSocket("cluster", "restore", "-y", sheet)...)
	c.Must("cluster", "restore", "-y", "--state-only", sheet)
	c.Must("cluster", "review-access", "-y")
	c.Must(host.atSocket("cluster", "rejoin", c.Node(1).Address)...)
	c.Fails(0, []string{"still has a disk of survivor/"}, "cluster", "restore", "-y", sheet)
	c.Must("cluster", "accept-disks", "--all", "-y")
	c.AwaitOutput("<boot boot boot>", "logs", "--no-saved", "survivor")
	c.AwaitOutput("<boot boot>", "logs", "--no-saved", "lost")
}

// createBootCounter creates a process that fills a host, and prints the word boot for each start that its disk has seen.
func (c *Cluster) createBootCounter(name string) {
	c.t.Helper()
	c.Must("vm", "create", name, "--memory", "3000", "--on-host-loss", "wait",
		"--process", "--", "/bin/sh", "-c", `echo boot >>diary; echo "<"$(cat diary)">"; exec sleep 1000`)
	c.AwaitOutput("<boot>", "logs", "--no-saved", name)
}

// deleteMachines kills all nodes, and deletes their data.
func (c *Cluster) deleteMachines() {
	for _, n := range c.nodes {
		n.Lose()
	}
	for _, n := range c.nodes {
		n.must(hostfs.EmptyDir(n.DataDir))
	}
}

// startEmptyMachine starts a node n1 that is in no cluster.
func startEmptyMachine(t *testing.T) *Cluster {
	c := newCluster(t)
	c.Add().Start().Await()
	return c
}

func (c *Cluster) awaitRestored() {
	c.t.Helper()
	c.Eventually(bootTimeout, "the restore is complete", func() error {
		if r := c.Run("cluster", "restore"); !strings.Contains(r.out, "The restore is complete") {
			time.Sleep(500 * time.Millisecond)
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

func (c *Cluster) createRandomVolume(name string) (content []byte) {
	c.t.Helper()
	content = randomMiB(2)
	c.Must("volume", "create", name, "--size", "2", "--node", "n1")

	file := orPanic(os.OpenFile(c.writersFile(name), os.O_WRONLY, 0))
	defer file.Close()
	orPanic(file.Write(content))
	return content
}

func randomMiB(count int) []byte {
	data := make([]byte, count<<20)
	rand.Read(data)
	return data
}

// writersFile returns the path of a volume on its host.
func (c *Cluster) writersFile(name string) string {
	volume := orPanic(stateOf(testContext(c.t), c.Client())).Volume(name)
	return filepath.Join(c.Named(volume.Node).DataDir, "host", "volumes", volume.Uid, "disk")
}

func (c *Cluster) checkVolumeContent(name string, want []byte) {
	c.t.Helper()
	if !bytes.Equal(orPanic(os.ReadFile(c.writersFile(name))), want) {
		c.t.Errorf("the volume %s has other data than its source", name)
	}
}

// editedSheet returns a copy of a sheet in which one text is replaced.
func editedSheet(t *testing.T, sheet, old, replacement string) string {
	edited := filepath.Join(t.TempDir(), "sheet")
	putFile(t, edited, strings.ReplaceAll(string(orPanic(os.ReadFile(sheet))), old, replacement))
	return edited
}

// describeTree lists the times of all files and directories, which also show a file that was created and deleted.
func describeTree(dir string) (list string) {
	orPanic(0, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		list += fmt.Sprintln(path, orPanic(info, err).ModTime())
		return nil
	}))
	return list
}

// damageLargestFile changes one bit of a repository's data.
func damageLargestFile(repository string) (repair func()) {
	var path string
	var content []byte
	for _, pack := range orPanic(filepath.Glob(repository + "/data/*/*")) {
		if data := orPanic(os.ReadFile(pack)); len(data) > len(content) {
			path = pack
			content = data
		}
	}

	flip := func() {
		content[len(content)/3] ^= 1
		orPanic(0, os.Chmod(path, 0o600))
		orPanic(0, os.WriteFile(path, content, 0o600))
	}
	flip()
	return flip
}

// With the retention of the earlier state, the first pruning would delete backups that their owner has asked to keep.
func TestRestoreOfEarlierStateKeepsLongerRetention(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 1)
	_, sheet := old.enableBackups()
	beforeChange := time.Now().Format(time.RFC3339)
	time.Sleep(time.Second) // --at has whole seconds
	old.Must("backup", "enable", "--keep-monthly", "84")
	old.backUp()
	old.deleteMachines()

	c := startEmptyMachine(t)
	c.Must("cluster", "restore", "-y", "--at", beforeChange, sheet)

	if r := c.Run("backup", "status"); !strings.Contains(r.out, "84 monthly") {
		t.Errorf("the retention has become shorter: %v", r)
	}
}
