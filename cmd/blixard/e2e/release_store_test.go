package e2e

import (
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/rpc/backup/backuptest"
)

// This file writes the data of a release, and release_test.go reads them. The data of earlier releases never change,
// so add to this scene, and keep its names and values.

var (
	storeRelease  = flag.String("store-release", "", "for scripts/store-release: the directory that gets the data of -programs")
	releaseSource = flag.String("release-source", "", "for scripts/store-release: the source of -programs")
)

// releaseArchive has the data directories n1/data and n2/data, and the files below.
const releaseArchive = "data.tar.gz"

const (
	storedFirstBackup = "first.backup" // of the empty cluster, where a replay of the log begins
	storedLastBackup  = "last.backup"
	storedRepository  = "repository"
	storedSheet       = "recovery-sheet.txt"
	storedContexts    = "contexts"
	storedToken       = "token"
	storedConfig      = "blixard.toml"
	storedProjects    = "projects"
	storedLists       = "lists" // has KIND.json from 'blixard KIND list'
)

const (
	storedSecret     = "correct horse"
	storedVolumeText = "written by a guest"
	storedVolumeMiB  = 2
	storedTokenTTL   = 10 * 365 * 24 * time.Hour // the longest
)

// TestStoreRelease checks nothing. It lets the programs of a release fill a cluster, kills them, and packs their files.
func TestStoreRelease(t *testing.T) {
	if *storeRelease == "" {
		t.Skip("scripts/store-release runs this")
	}

	c := newCluster(t)
	putFile(t, c.path(storedConfig), "roles = [\"host\"]\n[labels]\nzone = \"b\"\n")
	c.start(2, func(o *options) {
		o.change = func(i int, n *Node) {
			if i == 2 {
				n.Flags = append(n.Flags, "--config", c.path(storedConfig))
			}
		}
	})
	c.Must("cluster", "save-state", c.path(storedFirstBackup))

	c.storeAccess()
	c.storeVolume()
	c.storeVMs()
	c.storeBackups()
	c.storeWaitingVMs()
	c.storeState("vm", "volume", "snapshot", "image", "network", "secret")

	// After a kill, the last change is only in the write-ahead log.
	c.Must("network", "create", "last")
	c.crash()
	c.pack(releaseArchive, "--owner=0", "--group=0")

	keys := strings.Join(listKeys(t, *releaseSource), "\n") + "\n"
	orPanic(0, os.WriteFile(filepath.Join(*storeRelease, releaseKeys), []byte(keys), 0o644))
}

// storeState stores the state of the cluster, and its lists of some kinds of resources.
func (c *Cluster) storeState(kinds ...string) {
	for _, kind := range kinds {
		putFile(c.t, c.path(storedLists, kind+".json"), c.Must(kind, "list", "--output=json"))
	}
	c.Must("cluster", "save-state", c.path(storedLastBackup))
}

// crash kills all nodes. The daemons end first, so that none reports the end of a VM.
func (c *Cluster) crash() {
	for _, n := range c.nodes {
		n.Kill()
	}
	for _, n := range c.nodes {
		n.Lose()
	}
}

// pack writes the directory of the cluster to an archive of the release.
func (c *Cluster) pack(name string, tarFlags ...string) {
	// Linux, its initrds and real images are too large to keep.
	orPanic(exec.Command("find", c.dir, "-path", "*/artifacts/*", "-size", "+1M", "-delete").Output())

	archive := filepath.Join(*storeRelease, name)
	args := []string{"-czf", archive, "-C", c.dir, "--sparse", "--exclude=n?/log", "--exclude=cache"}
	runTar(c.t, slices.Concat(args, tarFlags, []string{"."})...)
	if size := orPanic(os.Stat(archive)).Size(); size > mebibyte {
		c.t.Errorf("%s has %d bytes, which is too much to keep for each release", name, size)
	}
}

// path returns the path of a file in the directory of the cluster.
func (c *Cluster) path(names ...string) string { return filepath.Join(c.dir, filepath.Join(names...)) }

func runTar(t testing.TB, args ...string) {
	t.Helper()
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar %q: %v: %s", args, err, out)
	}
}

// storedUser returns a client that has only the stored contexts.
func (c *Cluster) storedUser() *Cluster {
	return &Cluster{t: c.t, env: []string{"BLIXARD_CONTEXT_DIR=" + c.path(storedContexts)}}
}

func (c *Cluster) storeAccess() {
	c.putSecret("password", storedSecret)
	putFile(c.t, c.path(storedToken), c.Must("token", "create", "robot", "--ttl", storedTokenTTL.String()))

	loginCommand := strings.Fields(c.Must("user", "invite", "ada", "--role", "editor"))
	c.storedUser().Must("login", loginCommand[len(loginCommand)-1])
}

// storeVolume lets a real guest write to a volume with two copies.
func (c *Cluster) storeVolume() {
	c.Must("volume", "create", "ledger", "--size", fmt.Sprint(storedVolumeMiB), "--copies", "2")
	c.Must(pushGuest(c)("writer", "--volume", "ledger")...)
	c.awaitTick("writer", 1)
	c.Must("exec", "writer", "put", guestDevice, storedVolumeText, "0", fmt.Sprint(mebibyte))
	c.awaitEqualCopies("ledger")

	c.Must("vm", "delete", "-y", "writer")
	c.Must("image", "delete", "-y", "kernel", "guest")
}

// storeVMs starts a VM with the volume and a snapshot, and deploys two versions of a project.
func (c *Cluster) storeVMs() {
	kernel := filepath.Join(c.t.TempDir(), "kernel")
	putFile(c.t, kernel, haltingKernel())
	c.Must("image", "upload", kernel, "halt")
	c.Must("network", "create", "inner", "198.51.100.0/24", "--internal")
	c.Must("vm", "create", "idle", "--hypervisor", "qemu", "--kernel", "halt", "--memory", "64", "--volume", "ledger",
		"--network", "inner", "--label", "team=blue", "--stop-timeout", "1")
	c.Must("snapshot", "create", "idle", "before")

	const spec = `name: diary
memory: 32MiB
process: {argv: [/bin/sh, -c, 'echo %s >>diary; echo diary: $(uniq diary).; exec sleep 1000']}
`
	for _, version := range []string{"one", "two"} {
		putFile(c.t, c.path(storedProjects, "notes", "diary.blixard.yaml"), fmt.Sprintf(spec, version))
		c.Must("deploy", "-y", c.path(storedProjects, "notes"))
		c.awaitDiary("diary", version+".")
	}
}

// haltingKernel returns a Multiboot kernel that only halts the processor, so that its snapshot is small.
func haltingKernel() string {
	const (
		prefix       = "\x7fELF" // for the host's check of kernels; QEMU finds the header after it
		magic        = 0x1badb002
		hasAddresses = 1 << 16
		checksum     = 1<<32 - magic - hasAddresses
		loadAt       = 1 << 20
		headerBytes  = 32
		code         = "\xf4\xeb\xfd" // hlt, and a jump back to it
	)
	header := []uint32{magic, hasAddresses, checksum, loadAt, loadAt, 0, 0, loadAt + headerBytes}
	return prefix + string(orPanic(binary.Append(nil, binary.LittleEndian, header))) + code + strings.Repeat("\x00", 8192)
}

func (c *Cluster) storeBackups() {
	repository := backuptest.Directory(c.t).Location
	c.Must("backup", "enable", repository, "--sheet", c.path(storedSheet))

	// Otherwise the date would decide whether a later daemon begins a backup.
	c.Must("backup", "disable", "-y")
	orPanic(0, os.CopyFS(c.path(storedRepository), os.DirFS(repository)))
}

// storeWaitingVMs adds the records of VMs whose files would be too large. No host has the label that they require.
func (c *Cluster) storeWaitingVMs() {
	nixos := filepath.Join(c.t.TempDir(), "nixos.yaml")
	putFile(c.t, nixos, string(orPanic(os.ReadFile("../../../testdata/specs/qemu-database.yaml")))+"require: {zone: none}\n")
	c.Must("vm", "create", "--no-wait", "-f", nixos)

	image := testImage{programs: map[string]string{"app": "#!/bin/sh\n"}, config: v1.Config{Cmd: []string{"/app"}}}
	c.Must("image", "load", "-i", image.writeLayout(c.t), "--name", "app:1")
	c.Must("vm", "create", "--no-wait", "app", "--image", "app:1", "--require", "zone=none",
		"--secret", "password", "-e", "MODE=test", "-v", "uploads:/uploads", "--health-cmd", "true")
}
