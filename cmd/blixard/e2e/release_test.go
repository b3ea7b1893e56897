package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/hostkey"
)

// These tests give the present build the files that each release has written: see release_store_test.go.
// A failure means that an upgrade would break a cluster. docs/dev/compatibility.md explains what to do.

// forEachRelease runs a subtest for each directory in testdata/releases.
func forEachRelease(t *testing.T, test func(t *testing.T, release string)) {
	releases := orPanic(filepath.Glob("../../../testdata/releases/[0-9]*"))
	if len(releases) == 0 {
		t.Fatal("testdata/releases has no release: run scripts/store-release")
	}
	for _, release := range releases {
		t.Run(filepath.Base(release), func(t *testing.T) { test(t, release) })
	}
}

func unpackRelease(t *testing.T, release string) *Cluster {
	return unpackStored(t, filepath.Join(release, releaseArchive))
}

// unpackStored returns a cluster without nodes, whose directory has the files that TestStoreRelease has packed.
func unpackStored(t *testing.T, archive string) *Cluster {
	c := newCluster(t)
	runTar(t, "-xzf", archive, "-C", c.dir, "--no-same-owner")
	return c
}

// A server installs the entries that an older one has written, and must get the same records.
func TestLogOfReleaseGivesSameState(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string) {
		c := unpackRelease(t, release)
		disk, image, err := bolt.Open(c.path("n1", "data", daemon.DatabaseFile), bolt.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer disk.Close()

		state := readBackup(t, c.path(storedFirstBackup))
		want := readBackup(t, c.path(storedLastBackup))
		for _, stored := range image[core.Log] {
			entry := &raftpb.Entry{}
			orPanic(0, proto.Unmarshal(stored.Value, entry))
			if entry.GetIndex() <= state.Revision() || entry.GetIndex() > want.Revision() {
				continue
			}

			// The only server has led all the time, so each entry has a decision.
			decision, _, err := core.DecodeEntry(entry)
			orPanic(0, err)
			orPanic(0, state.Install(decision))
		}

		replayed := maps.Collect(state.AllRecords())
		for key, record := range want.AllRecords() {
			if !proto.Equal(replayed[key], record) {
				t.Errorf("the format of the log has changed: the record %q is\n%v\nwant\n%v", key, replayed[key], record)
			}
			delete(replayed, key)
		}
		for key, record := range replayed {
			t.Errorf("the format of the log has changed: the record %q is new: %v", key, record)
		}
	})
}

func readBackup(t testing.TB, file string) *cluster.State {
	t.Helper()
	_, state, err := cluster.ReadBackup(bytes.NewReader(orPanic(os.ReadFile(file))))
	if err != nil {
		t.Fatal(err)
	}
	return state
}

func TestDataOfReleaseStayUsable(t *testing.T) {
	guestFiles(t)
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string) {
		takeTurn(t, "release-"+filepath.Base(release)) // a machine runs only one daemon with the identity of a host

		t.Run("data directories", func(t *testing.T) { continueStoredCluster(unpackRelease(t, release)) })
		t.Run("backup file", func(t *testing.T) { restoreStoredFile(t, unpackRelease(t, release)) })
		t.Run("repository", func(t *testing.T) { restoreStoredRepository(t, unpackRelease(t, release)) })
	})
}

// takeTurn holds a lock of the machine until the end of the test, so that the tests of two checkouts take turns.
func takeTurn(t *testing.T, name string) {
	eventually(t, 4*bootTimeout, "no other test holds "+name, func() error {
		lock, err := net.Listen("unix", "@blixard-test/"+name)
		if err == nil {
			t.Cleanup(func() { lock.Close() })
		}
		return err
	})
}

func continueStoredCluster(c *Cluster) {
	server := c.Add("--moved").Start().Await()
	c.env = []string{"BLIXARD_SERVER=" + server.Socket()}
	c.Leader()
	c.checkStoredLists(c)
	c.checkStoredSecret()
	c.Must("network", "get", "last")

	host := c.Add("--config", c.path(storedConfig), "--moved-servers", server.Address).Start().Await()
	c.confirmNewHardware(server)
	c.confirmNewHardware(host)

	c.t.Log("the login and the token work, once the server has a certificate for today")
	c.storedUser().AwaitOutput("idle", "--server", server.Address, "vm", "list")
	if age := time.Since(orPanic(os.Stat(c.path(storedToken))).ModTime()); age < storedTokenTTL-time.Hour {
		robot := &Cluster{t: c.t, env: []string{"BLIXARD_TOKEN=" + string(orPanic(os.ReadFile(c.path(storedToken))))}}
		robot.AwaitOutput("idle", "--server", server.Address, "vm", "list")
	}

	c.t.Log("the VM starts with both copies of its volume")
	c.awaitProcessOf("idle")
	c.awaitEqualCopies("ledger")
	c.checkVolumeContent("ledger", storedVolumeContent())

	c.t.Log("the snapshot has the volume") // its memory would need the same QEMU
	c.Must("vm", "clone", "before", "clone")
	clone, _ := c.VM("clone")
	c.checkVolumeContent(clone.Volumes[0].Volume, storedVolumeContent())

	c.t.Log("the same files change nothing in the project, which has its history and its disk")
	project := c.path(storedProjects, "notes")
	c.awaitProcessOf("diary")
	c.Must("deploy", "--dry-run", "--exit-code", project)
	c.Must("project", "rollback", "-y", project)
	c.awaitDiary("diary", "diary: one two one.")

	c.checkStoredClusterVersion()
}

// checkStoredClusterVersion requires that the cluster can still go back to the release.
func (c *Cluster) checkStoredClusterVersion() {
	c.t.Helper()
	want := readBackup(c.t, c.path(storedLastBackup)).Settings().GetClusterVersion()
	got := orPanic(stateOf(testContext(c.t), c.Node(1).Local())).Settings().GetClusterVersion()
	if got != want {
		c.t.Errorf("the cluster version has risen from %d to %d, although no request has used a new feature", want, got)
	}
}

// confirmNewHardware waits until a host has a lease. On another machine than that of the release, the host could be
// a clone, and needs a confirmation.
func (c *Cluster) confirmNewHardware(host *Node) {
	c.t.Helper()
	c.Eventually(bootTimeout, host.Name+" has a lease", func() error {
		if len(orPanic(filepath.Glob(filepath.Join(host.RunDir, "*", "leases", "*")))) > 0 {
			return nil
		}

		status := c.Must("node", "get", host.Name)
		if strings.Contains(status, "NoLease") {
			status += c.Run("node", "confirm-off", "-y", host.Name).String()
		}
		return errors.New(status)
	})
}

// awaitProcessOf waits until a VM runs. Its phase alone could be the one that the release has stored.
func (c *Cluster) awaitProcessOf(name string) {
	c.t.Helper()
	c.Await(name, bootTimeout, "has a process", func(vm *logv1.VM, node string) bool {
		if node == "" {
			return false
		}
		_, isRunning := c.Named(node).RunningVMs()[vm.Uid]
		return isRunning
	})
}

// awaitEqualCopies waits until a comparison of a volume's copies is possible, and has found no difference.
func (c *Cluster) awaitEqualCopies(volume string) {
	c.t.Helper()
	c.Eventually(time.Minute, "the copies of "+volume+" are equal", func() error {
		if r := c.Run("volume", "verify", volume); r.code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
}

func restoreStoredFile(t *testing.T, stored *Cluster) {
	c := newCluster(t)
	server := c.Add()
	orPanic(0, os.Mkdir(server.DataDir, 0o700))
	orPanic(0, os.Rename(stored.path("n1", "data", "secrets.key"), filepath.Join(server.DataDir, "secrets.key")))

	c.restoreOn(server.Start().Await(), stored.path(storedLastBackup))
	c.checkStoredLists(stored)
	c.checkStoredSecret()
}

// moveStoredRepository moves the unpacked repository, and returns the file of a recovery sheet for its new place.
func (c *Cluster) moveStoredRepository(t *testing.T, to string) (sheet string) {
	orPanic(0, os.Rename(c.path(storedRepository), to))
	oldTarget := regexp.MustCompile(`(?m)^target: .*`).Find(orPanic(os.ReadFile(c.path(storedSheet))))
	return editedSheet(t, c.path(storedSheet), string(oldTarget), "target: "+to)
}

func restoreStoredRepository(t *testing.T, stored *Cluster) {
	sheet := stored.moveStoredRepository(t, backuptest.Directory(t).Location)

	c := startEmptyMachine(t)
	c.Must("cluster", "restore", "-y", sheet)
	c.awaitRestored()
	c.checkStoredSecret()
	c.checkVolumeContent("ledger", storedVolumeContent())
	c.awaitDiary("diary", "diary: one two.")
	c.awaitProcessOf("idle") // with the kernel from the repository
}

func storedVolumeContent() []byte {
	content := make([]byte, storedVolumeMiB*mebibyte)
	copy(content, storedVolumeText)
	copy(content[mebibyte:], storedVolumeText)
	return content
}

// checkStoredSecret decrypts the secret as the server does, because no command shows a value.
func (c *Cluster) checkStoredSecret() {
	c.t.Helper()
	secret := orPanic(stateOf(testContext(c.t), c.Node(1).Local())).Secret("password")
	value, err := hostkey.NewKeyring(c.Node(1).DataDir).Open(hostkey.SecretLabel("password"), secret.GetEncrypted())
	if err != nil || string(value) != storedSecret {
		c.t.Errorf("the secret is %q (%v), want %q", value, err, storedSecret)
	}
}

// checkStoredLists requires that the cluster shows each resource as the release has shown it.
func (c *Cluster) checkStoredLists(stored *Cluster) {
	c.t.Helper()
	for _, file := range orPanic(os.ReadDir(stored.path(storedLists))) {
		kind := strings.TrimSuffix(file.Name(), ".json")
		c.checkStoredJSON(stored.path(storedLists, file.Name()), c.Must(kind, "list", "--output=json"))
	}
}

// checkStoredJSON requires that an output has each value of the file that the release has written.
func (c *Cluster) checkStoredJSON(file, output string) {
	c.t.Helper()
	var before, now any
	orPanic(0, json.Unmarshal(orPanic(os.ReadFile(file)), &before))
	orPanic(0, json.Unmarshal([]byte(output), &now))

	name := strings.TrimSuffix(filepath.Base(file), ".json")
	present := flattenJSON(name, now)
	for _, line := range flattenJSON(name, before) {
		if !slices.Contains(present, line) {
			c.t.Errorf("the output lacks %s", line)
		}
	}
}

// flattenJSON returns a line "PATH = VALUE" for each value that a restart or a restore leaves unchanged.
// The path identifies an element of a list by its name, if it has one.
func flattenJSON(path string, value any) (lines []string) {
	switch value := value.(type) {
	case map[string]any:
		for key, field := range value {
			if key != "status" && key != "revision" {
				lines = append(lines, flattenJSON(path+"."+key, field)...)
			}
		}
	case []any:
		for i, element := range value {
			var id any = i
			if fields, _ := element.(map[string]any); fields["name"] != nil {
				id = fields["name"]
			}
			lines = append(lines, flattenJSON(fmt.Sprintf("%s[%v]", path, id), element)...)
		}
	default:
		lines = append(lines, fmt.Sprintf("%s = %v", path, value))
	}
	return lines
}
