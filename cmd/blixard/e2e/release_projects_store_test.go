package e2e

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
)

// This file writes the second archive of a release, and release_projects_test.go reads it. Its subject is the data that
// Blixard finds by a path or by a derived name. The archives of earlier releases never change, so add to this scene,
// and keep its names and values.

// projectsArchive has the data directories n1/data and n2/data, the directories below, and those of storeSheets.
const projectsArchive = "projects.tar.gz"

// projectsDir is where the archive is written and unpacked. It is the same on each machine, because Nix's store paths,
// the name of a volume of 'run' and a host's records of paths depend on it.
const projectsDir = "/tmp/blixard-test-release"

const (
	storedShop      = "shop"  // a compose project
	storedFlake     = "flake" // a project with two NixOS VMs
	storedRunFiles  = "files" // a directory for 'run -v'
	storedWorld     = "world" // see nixCluster
	storedHostImage = "images/mail.img"
	storedIngressCA = "ingress-ca.pem"
	storedHostKey   = "host-key.json"

	// machineFiles has links to the files of the machine that runs the test, and is not in the archive.
	machineFiles = "machine"
)

const (
	// storedKernel is the version that the release sees. Each real one is newer, so a later server adds its own kernel.
	storedKernel = "0.1"

	storedDomain   = "db.example.org"
	storedEchoPort = "8000"
	storedGreeting = "the container has started\n"

	// The offsets at which db writes: while both copies are in sync, and after the loss of the mirror.
	storedEarlyOffset = "0"
	storedLateOffset  = "22020096" // 21 MiB, in another region of the activity log
)

// storedFiles are the paths at which containers have a file. Its content is its line in this list.
var storedFiles = []string{
	"box:/in-layer",
	"box:/of-image/file", // a VOLUME of the image
	"box:/local/file",
	"web:/in-layer",
	"web:/of-image/file",
	"web:/data/edited", // the local directory has another version
	"web:/named/file",
	"worker:/in-layer",
	"worker:/part/file",
	"worker:/per-replica/file",
}

const storedCompose = `services:
  web:
    image: idle
    mem_limit: 64m
    volumes: [./data:/data, './conf:/conf:ro', 'a-volume-whose-name-is-too-long-for-a-disk:/named']
    secrets: [password]
    configs: [motd]
    x-blixard: {size: 32MiB}
  worker:
    image: idle
    mem_limit: 64m
    volumes: [./data/part:/part, 'a-volume-whose-name-is-shortened-for-each-of-its-replicas:/per-replica']
    x-blixard: {size: 32MiB}
volumes:
  a-volume-whose-name-is-too-long-for-a-disk: {x-blixard: {size: 32MiB}}
  a-volume-whose-name-is-shortened-for-each-of-its-replicas: {x-blixard: {size: 32MiB, per_replica: true}}
secrets:
  password: {file: ./password}
configs:
  motd: {content: welcome}
`

// TestStoreProjects lets the programs of a release run projects, kills them, and packs their files.
func TestStoreProjects(t *testing.T) {
	if *storeRelease == "" {
		t.Skip("scripts/store-release runs this")
	}

	claimProjectsDir(t)
	storeSheets(t, projectsDir, bin)
	s := newScene(t, projectsDir)
	s.play(bin)
	s.pack(projectsArchive, "--numeric-owner", "--exclude=./"+machineFiles, "--exclude=./"+storedWorld+"/client", "--exclude=*.sample",
		"--exclude=initrd", "--exclude=.agent.img") // these two have the agent, and each start writes them again
}

// claimProjectsDir gives the test an empty projectsDir.
func claimProjectsDir(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	takeTurn(t, "release-projects")

	orPanic(0, os.RemoveAll(projectsDir)) // left by a killed test
	orPanic(0, os.Mkdir(projectsDir, 0o755))
	t.Cleanup(func() { os.RemoveAll(projectsDir) })
}

// scene is a server n1 and a host n2 in a LAN, each with its own Nix.
type scene struct {
	*overlay
	nix *nixCluster
}

// newScene returns nodes that have not started, and whose files are in dir.
func newScene(t *testing.T, dir string) *scene {
	if !fileExists(fusedisk.Device) {
		t.Skip("the test needs FUSE")
	}

	s := &scene{overlay: newOverlay(t, "root", "root"), nix: newNixClusterIn(t, filepath.Join(dir, storedWorld))}
	s.dir = dir
	for _, n := range s.nodes {
		n.DataDir = s.path(n.Name, "data")
		n.Flags = append(n.Flags, "--disk", "409600", "--allow-path", s.path(filepath.Dir(storedHostImage)))
		s.nix.addNix(n)
	}
	s.Node(2).Flags = append(s.Node(2).Flags, "--role", "host")
	orPanic(0, os.MkdirAll(s.path(filepath.Dir(storedHostImage)), 0o755))

	// The name of a volume of 'run' depends on the client's host name.
	s.wrapper = []string{"unshare", "--uts", "sh", "-ec", `echo laptop >/proc/sys/kernel/hostname; exec "$@"`, "sh"}
	s.env = []string{"BLIXARD_SERVER=" + s.Node(1).Socket(), "BLIXARD_TIMEOUT=" + bootTimeout.String()}
	s.nix.attach(s.Cluster)

	kernel, initrd := guestFiles(t)
	s.linkMachineFile("vmlinuz", kernel)
	s.linkMachineFile("initrd", initrd)
	s.linkMachineFile("socat", orPanic(os.Executable()))
	return s
}

func (s *scene) linkMachineFile(name, target string) {
	orPanic(0, os.MkdirAll(s.path(machineFiles), 0o755))
	orPanic(0, os.Symlink(target, s.path(machineFiles, name)))
}

// play fills the cluster with the programs in a directory, and ends with a power cut.
func (s *scene) play(programs string) {
	restore := s.useRelease(programs)
	defer restore()
	s.start(tolerantLease())

	s.storeFlake()
	s.Must("node", "cordon", "n2")
	s.Must("address", "create", floatingAddresses[0])
	s.storeIngress()
	s.storeContainers()
	s.storeDeletedDisks()
	s.storeState("vm", "volume", "network", "secret", "address")

	s.storeActivityLog()
}

// useRelease lets the nodes and the client use other programs, and the nodes find only storedKernel.
func (s *scene) useRelease(programs string) (restore func()) {
	kernel, _ := guestFiles(s.t)
	cache := filepath.Dir(kernel)
	version := strings.TrimSpace(string(orPanic(os.ReadFile(filepath.Join(cache, "kernel-version")))))
	s.linkMachineFile("kernel-"+storedKernel, filepath.Join(cache, "kernel-"+version))
	putFile(s.t, s.path(machineFiles, "kernel-version"), storedKernel)

	const hideKernels = `[ ! -d /lib/modules ] || mount -t tmpfs none /lib/modules; exec "$@"`
	s.programs = programs
	var originals []Node
	for _, n := range s.nodes {
		originals = append(originals, *n)
		n.Program = filepath.Join(programs, "blixard")
		n.Env = append(n.Env, "BLIXARD_CACHE="+s.path(machineFiles))
		n.innerWrapper = append(n.innerWrapper, "sh", "-ec", hideKernels, "sh") // in the mount namespace of its Nix
	}

	return func() {
		s.programs = ""
		for i, n := range s.nodes {
			n.Program = originals[i].Program
			n.Env = originals[i].Env
			n.innerWrapper = originals[i].innerWrapper
		}
	}
}

// storeFlake deploys db, whose guest writes to a disk with two copies, and mail, which has an image on its host.
func (s *scene) storeFlake() {
	const outputs = `blixard.project = "systems";
		blixard.vms.db = {
			copies = 2;
			domains = [ "%s:7" ];
			interfaces = [ { mac = %q; address = "%s"; ports = [ { hostPort = %s; guestPort = 7; } ]; } ];
		};
		blixard.vms.mail.require.name = "n1";
		nixosConfigurations.db = guest {
			lines = "disk=32\nhostkey=yes";
			microvm.volumes = [ { image = "data.img"; size = 32; fsType = "raw"; } ];
		};
		nixosConfigurations.mail = guest {
			lines = "boots=no";
			microvm.interfaces = [ { type = "user"; id = "own"; mac = "02:00:00:00:00:01"; } ];
			microvm.volumes = [ { image = %q; size = 1; fsType = "raw"; } ];
		};`

	const mac = "02:00:00:00:00:07" // the test guest has no DHCP client, so its addresses are fixed
	gateway := netip.MustParseAddr(regexp.MustCompile(`"gateway":\s*"(.*?)"`).FindStringSubmatch(s.Must("network", "get", "default", "-o", "json"))[1])

	// The host adds its arguments for the guest's clock only to a fixed command line.
	const cmdline = "cmdline='console=ttyS0 quiet panic=-1 reboot=t nokaslr mitigations=off cryptomgr.notests " +
		"ip=%s::%s:255.255.0.0::cluster0:off ifname=cluster0:%s'"
	flake := s.nix.projectFlake(fmt.Sprintf(outputs, storedDomain, mac, gateway.Next(), storedEchoPort, s.path(storedHostImage)),
		"kernel="+s.path(machineFiles, "vmlinuz"), "initrd="+s.path(machineFiles, "initrd"), "client="+s.path(machineFiles, "socat"),
		fmt.Sprintf(cmdline, gateway.Next(), gateway, mac))
	orPanic(0, os.CopyFS(s.path(storedFlake), os.DirFS(flake)))
	s.Must("deploy", "-y", s.path(storedFlake))
	if s.HostOf("db") != s.Node(1) {
		s.Must("vm", "migrate", "-y", "db", "--offline", "--to", "n1")
	}

	s.awaitOutput("^up\n$", "exec", "db", "echo", "up")
	s.Must("exec", "db", "put", guestDevice, storedVolumeText, storedEarlyOffset)
	putFile(s.t, s.path(storedHostKey), s.Must("vm", "key", "db", "-o", "json"))
}

func (s *scene) storeIngress() {
	s.Must("image", "load", "-i", testImage{base: "caddy"}.writeLayout(s.t), "--name", "my-caddy")
	s.Must("ingress", "enable", "--yes", "--ca", "internal", "--image", "my-caddy", "--memory", "256m", "--trusted-proxy", "192.0.2.99")
	putFile(s.t, s.path(storedIngressCA), s.Must("ingress", "ca"))
}

// storeContainers runs the container box, and the pod of web and worker, and gives them storedFiles.
func (s *scene) storeContainers() {
	image := testImage{
		programs: map[string]string{"idle": idleProgram()},
		config:   v1.Config{Cmd: []string{"/idle"}, StopSignal: "SIGKILL", Volumes: map[string]struct{}{"/of-image": {}}},
	}
	s.Must("image", "load", "-i", image.writeLayout(s.t), "--name", "idle")

	putFile(s.t, s.path(storedRunFiles, "first"), "local")
	boxSource := storedBoxVolume
	if s.copiesRunFiles() {
		boxSource = s.path(storedRunFiles)
	}
	s.Must(append([]string{"run", "-d"}, boxArgs("box", boxSource)...)...)

	// Unlike the first writable layer, those of later images have a number.
	image.config.Env = []string{"VERSION=2"}
	s.Must("image", "load", "-i", image.writeLayout(s.t), "--name", "idle:2")
	s.Must("vm", "update", "box", "--image", "idle:2", "--now")

	putFile(s.t, s.path(storedShop, "compose.yaml"), storedCompose)
	for _, name := range []string{"data/edited", "data/part/first", "conf/settings", "password"} {
		putFile(s.t, s.path(storedShop, name), "local")
	}

	// The digest of an upload covers the times of its files, of which the archive keeps only the seconds.
	orPanic(exec.Command("find", s.path(storedShop), "-exec", "touch", "--date=2026-01-01", "{}", "+").Output())
	s.Must("deploy", "-y", s.path(storedShop))

	if boxSource == storedBoxVolume {
		s.Must("cp", s.path(storedRunFiles, "first"), "box:/local/first")
	}
	source := filepath.Join(s.t.TempDir(), "file")
	for _, file := range storedFiles {
		putFile(s.t, source, file)
		s.Must("cp", source, file)
	}

	// The image has no program that syncs, but the end of a container does.
	s.Must("vm", "restart", "box", storedPod)
}

const storedPod = "web-pod"

// storedBoxVolume has the files of storedRunFiles, unless the release has created a volume for them.
const storedBoxVolume = "box-files"

// copiesRunFiles reports whether the client copies a writable directory of 'run' into a volume. Later releases refuse
// a directory that they can't share.
func (s *scene) copiesRunFiles() bool {
	return slices.Contains(strings.Fields(s.Must("version")), "0.1.0")
}

// boxArgs returns the arguments of 'run' for a container with a volume or a local directory.
func boxArgs(name, source string) []string {
	return []string{"--name", name, "-m", "64m", "--size", "32m", "--restart", "always", "-v", source + ":/local", "idle"}
}

// idleProgram returns a program that prints storedGreeting, and waits. An image with a C library would be too large to keep.
func idleProgram() string {
	const (
		base        = 0x400000
		headerBytes = 64
		textAt      = headerBytes + 56
		codeAt      = textAt + len(storedGreeting)
	)
	code := binary.LittleEndian.AppendUint32([]byte{0xbe}, base+textAt)                      // mov esi, text
	code = binary.LittleEndian.AppendUint32(append(code, 0xba), uint32(len(storedGreeting))) // mov edx, length
	code = append(code, 0xb8, 1, 0, 0, 0, 0x89, 0xc7, 0x0f, 0x05)                            // write(1, esi, edx)
	code = append(code, 0xb8, 34, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7)                           // pause(), and a jump back to it

	header := elf.Header64{
		Type: uint16(elf.ET_EXEC), Machine: uint16(elf.EM_X86_64), Entry: uint64(base + codeAt), Phoff: headerBytes, Phentsize: 56, Phnum: 1,
	}
	copy(header.Ident[:], elf.ELFMAG+"\x02\x01\x01")
	size := uint64(codeAt + len(code))
	segment := elf.Prog64{Type: uint32(elf.PT_LOAD), Vaddr: base, Filesz: size, Memsz: size, Flags: uint32(elf.PF_R | elf.PF_X)}

	file := orPanic(binary.Append(nil, binary.LittleEndian, header))
	return string(orPanic(binary.Append(file, binary.LittleEndian, segment))) + storedGreeting + string(code)
}

// storeDeletedDisks puts the volume deleted into the trash, and leaves both kinds of orphaned disks: replaced stays among
// the host's volumes, and replacement moves to its directory of orphans.
func (s *scene) storeDeletedDisks() {
	for _, name := range []string{"deleted", "replaced", "replacement"} {
		s.createNamedContent(name)
	}
	s.Must("volume", "delete", "-y", "deleted", "replacement")
	s.awaitInTrash("deleted")
	s.Must("disk", "restore", "-y", s.awaitInTrash("replacement"), "replaced")
}

// createNamedContent creates a volume on n1 with namedContent.
func (c *Cluster) createNamedContent(name string) {
	c.Must("volume", "create", name, "--size", "1", "--node", "n1")
	orPanic(0, os.WriteFile(c.writersFile(name), namedContent(name), 0))
}

func namedContent(name string) []byte {
	content := make([]byte, mebibyte)
	copy(content, "the data of "+name)
	return content
}

// storeActivityLog lets db write after the loss of its mirror, and kills its host. Only the log tells where the copies differ.
func (s *scene) storeActivityLog() {
	db, _ := s.VM("db")
	s.awaitEqualCopies(db.Volumes[0].Volume)
	writer := filepath.Dir(s.writersFile(db.Volumes[0].Volume))
	mirror := strings.Replace(writer, s.Node(1).DataDir, s.Node(2).DataDir, 1)

	s.Node(2).Lose()
	s.Must("exec", "db", "put", guestDevice, storedVolumeText, storedLateOffset)
	s.crash()

	if label := orPanic(blockserver.ReadLabel(vfs.OS, writer)); len(label.GetLog().GetBitmap()) == 0 {
		s.t.Fatalf("the activity log is empty: %v", label)
	}
	readDisk := func(dir string) []byte { return orPanic(os.ReadFile(filepath.Join(dir, blockserver.DiskFile))) }
	if bytes.Equal(readDisk(writer), readDisk(mirror)) {
		s.t.Fatal("the copies don't differ")
	}
}
