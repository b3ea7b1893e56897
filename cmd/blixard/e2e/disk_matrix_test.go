package e2e

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/guest/testmarks"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

// TestDiskMatrix tries each kind of storage against each command and event that can
// touch it. Each start of a VM appends a mark to each of its disks (package testmarks), and
// prints all marks on that disk. A disk that was lost, reset, mixed up or replaced by an
// older copy lacks some of the marks that were printed before.
//
// A cell is a subtest: TestDiskMatrix/disasters/cluster_restore/second-volume.
//
// Guests of images run in package fakevmm, which boots in 150 ms. scripts/test-slow tries
// every row, and then does so with BLIXARD_MATRIX=guests: with real guests under QEMU, which also
// migrate.

// storage is a kind of storage, with the VM and the disk that represent it in the matrix.
type storage struct {
	name, vm, disk string
}

// storages are the columns of the matrix, in the order of the cells.
var storages = []storage{
	{"own-disk", "image", "own"},
	{"sourced-disk", "image", "seeded"},
	{"raw-volume", "data", "raw"},
	{"second-volume", "data", "extra"},
	{"read-only-volume", "reader", "archive"},
	{"flake-volume", "flake", "data"},
	{"process-directory", "program", "dir"},
	{"snapshot", "", "own"},
	{"disk-with-copies", "twice", "own"},
	{"volume-with-copies", "mirrored", "safe"},
}

// cellKinds are the effects that a row can have on a storage:
//
//	=  unchanged: all marks are there
//	<  reverted to the marks of the snapshot
//	b  restored to the marks of the backup
//	-  deleted, as requested
//	.  not applicable
const cellKinds = "=<b-."

// row is some commands or an event, with the expected effect on each storage.
type row struct {
	name  string // the event, or the commands separated by commas
	cells string
	do    func(m *matrix)
	slow  bool // only in scripts/test-slow
}

// calmRows are tried one after the other on the same VMs.
var calmRows = []row{
	{"vm restart", "==========", func(m *matrix) { m.runOnAll("vm", "restart") }, true},
	{"vm stop, vm start", "==========", func(m *matrix) { m.runOnAll("vm", "stop"); m.runOnAll("vm", "start") }, true},
	{"vm pause, vm resume", "==========", (*matrix).pauseAndResume, true},
	{"vm update --memory", "==========", func(m *matrix) {
		for _, vm := range m.imageVMs() {
			m.Must("vm", "update", vm, "--memory", "224", "--now")
		}
	}, true},
	{"vm update, vm rollback", "==========", (*matrix).updateAndRollBack, false},
	{"vm build", "==========", func(m *matrix) {
		m.Must("--timeout", "120s", "vm", "build", "flake")
		m.Must("--timeout", "120s", "vm", "restart", "flake")
	}, true},
	{"vm migrate", "==========", (*matrix).migrateAll, true},
	{"vm migrate --offline", "==========", (*matrix).migrateAllOffline, false},
	{"node drain, node cordon, node uncordon", "==========", (*matrix).drainAll, false},
	{"snapshot create, snapshot restore, snapshot delete", "<<<<====<<", (*matrix).revertToSnapshot, false},
	{"vm clone", "==========", (*matrix).cloneAll, false},
	{"backup restore", "bbbb=bb=bb", (*matrix).restoreFromBackups, true},
	{"volume create, volume update --size, volume delete", "==========", (*matrix).growVolumes, true},
	{"volume update", "==========", (*matrix).changeCopyCount, true},
	{"daemons killed", "==========", func(m *matrix) {
		for _, n := range m.nodes {
			n.Kill()
		}
		for _, n := range m.nodes {
			n.Start().Await()
		}
		m.AwaitReady()
	}, true},
	{"hypervisors killed", "==========", func(m *matrix) {
		for _, vm := range m.existingVMs() {
			v, _ := m.VM(vm)
			syscall.Kill(m.HostOf(vm).PIDOf(v), syscall.SIGKILL)
			m.Await(vm, bootTimeout, "runs again", func(is *logv1.VM, _ string) bool {
				return is.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING && is.GetStatus().GetAttempt() > v.GetStatus().GetAttempt()
			})
		}
	}, true},
	{"disk restore, disk purge", "==========", (*matrix).adoptOrphan, false},
	{"files missing", "==========", (*matrix).hideFiles, false},
	{"vm delete", "--===--=-=", (*matrix).deleteAll, false},
}

// disasters lose hosts, or the state of the cluster.
var disasters = []row{
	{"host lost and back", "==========", (*matrix).loseHost, false},
	{"node remove", "==========", func(m *matrix) {
		for _, n := range m.nodes {
			if r := m.Run("-y", "node", "remove", n.Name); r.code == 0 {
				m.recordFault("%s is removed, with all that it has", n.Name)
			}
		}
	}, true},
	{"cluster save-state, cluster restore, cluster rejoin, cluster accept-disks", "==========", (*matrix).restoreCluster, false},
	{"volume recover", "==========", (*matrix).recoverVolume, false},
}

// harmless maps each command that needs no row to the reason.
var harmless = map[string]string{
	"serve": "runs a node: see daemons killed", "cluster dev": "runs nodes", "events": "reads", "vm modules": "writes modules", "version": "reads", "completion": "prints code", "vm schema": "prints a schema",
	"cluster init": "has no VMs yet", "cluster join": "has no VMs yet", "cluster status": "reads",
	"login": "is about access", "logout": "is about access", "context list": "is about access", "context use": "is about access", "context trust": "is about access", "context delete": "is about access", "user can-i": "is about access", "cluster verify-access": "is about access", "node invite": "is about access", "cluster ca get": "is about access", "cluster ca replace": "is about access",
	"user invite": "is about access", "user list": "is about access", "user update": "is about access", "user remove": "is about access", "token create": "is about access", "token list": "is about access", "token revoke": "is about access",
	"cluster pins get": "reads", "cluster pins update": "is for builds", "cluster settings get": "reads", "cluster settings update": "changes leases",
	"node promote": "changes votes", "node demote": "changes votes", "cluster ca fingerprint": "reads", "cluster rehearse": "reads",
	"backup files":  "reads",
	"backup verify": "writes only volumes of its own: see TestBackupRestoreAndVerifyOfAComposeProject",
	"cluster check": "writes only volumes of its own: see TestClusterCheckPublishesNoSecrets",
	"backup enable": "reads: see backup restore", "backup create": "as backup enable", "backup disable": "has no disks", "backup status": "reads", "backup list": "reads", "backup sheet": "reads",
	"ingress status": "reads", "ingress ca": "reads", "ingress enable": "is a deploy", "ingress disable": "is project delete",
	"alert list": "reads", "alert webhook": "has no disks", "backup accept-loss": "is about the repository",
	"backup resume-pruning": "is about the repository",
	"backup delete":         "is about the repository", "system df": "reads",
	"web":           "passes on the calls of other commands",
	"secret create": "has no disks", "secret list": "reads", "secret delete": "has no disks",
	"vm unshare":      "only reads a share, and creates a volume: see TestComposeGrowsFromOneMachineToThree",
	"vm accept-share": "has no disks",
	"disk list":       "reads", "image upload": "adds an artifact", "image list": "reads",
	"image pull": "adds an artifact", "image load": "adds an artifact", "image get": "reads", "image inspect": "reads", "image delete": "is refused for an image in use", "image prune": "as image delete",
	"node accept-address": "is about networks",
	"node blocked":        "reads", "node check-config": "reads", "node unblock": "has no disks",
	"doctor": "reads", "node profile": "reads", "node restart": "restarts the daemon: see daemons killed", "node stop-vms": "stops VMs: see vm stop",
	"kernel list": "reads", "kernel use": "changes no VM", "kernel outdated": "reads", "kernel upgrade": "is vm restart",
	"node stop":      "stops VMs and their daemon: see vm stop and daemons killed",
	"network create": "has no disks", "network get": "reads", "network list": "reads", "network delete": "has no disks",
	"address update": "has no disks",
	"network allow":  "has no disks", "address create": "has no disks", "address list": "reads", "address delete": "has no disks",
	"node confirm-off": "ends the wait for a lost host: see host lost and back", "cluster review-access": "is about access", "cluster confirm-off": "ends the wait after a restore", "node list": "reads", "node get": "reads", "node stats": "reads", "node label": "is for placement", "snapshot get": "reads", "snapshot list": "reads", "volume get": "reads", "volume list": "reads",
	"volume export": "reads", "volume import": "is what a guest does: see TestVolumeImportAndExport",
	"volume check":  "is what a guest does, or disk restore: see TestDamagedFileSystemIsFoundAndRepaired",
	"volume verify": "reads", "volume repair": "is refused unless copies differ, and saves what it overwrites",
	"compose up": "is deploy", "compose down": "is deploy", "compose run": "is deploy, and run or exec", "compose exec": "is exec",
	"compose pull": "has no disks", "compose build": "has no disks", "compose config": "has no disks", "compose cp": "is cp",
	"compose logs": "reads", "compose ps": "reads", "compose port": "reads", "compose rm": "is rm",
	"compose start": "is start", "compose stop": "is stop", "compose restart": "is restart", "compose kill": "is kill",
	"status": "reads", "project list": "reads", "compose ls": "reads", "project delete": "is vm delete", "project rollback": "is vm rollback",
	"deploy": "is vm create, update, restart and delete", "vm diff": "reads", "vm key": "has no disks",
	"vm create": "is how each matrix begins", "vm get": "reads", "vm list": "reads", "vm history": "reads", "vm console": "is the guest's console",
	"stats": "reads", "exec": "is what the guest does", "cp": "is what the guest does", "vm explain": "reads", "vm render": "writes a flake",
	"run": "is vm create", "attach": "is what the guest does",
	"ps": "reads", "top": "reads", "logs": "reads", "stop": "is vm stop", "start": "is vm start", "rm": "is vm delete",
	"create": "is vm create", "restart": "is vm restart", "kill": "is vm stop", "pause": "is vm pause", "unpause": "is vm resume",
	"wait": "reads", "inspect": "reads", "port": "reads", "images": "reads", "volume inspect": "reads",
	"pull": "is image pull", "load": "is image load", "tag": "names an image", "image tag": "is tag", "rmi": "is image delete", "image rm": "is rmi",
	"container prune": "is rm", "volume rm": "is volume delete", "volume prune": "is volume delete", "network rm": "has no disks",
}

// specFields maps the fields of a spec that define storage to their columns.
var specFields = map[string][]string{
	"boot": {"own-disk", "sourced-disk"}, "volumes": {"raw-volume", "second-volume", "read-only-volume"},
	"flake": {"flake-volume"}, "nixos": {"flake-volume"}, "process": {"process-directory"},
	"image":           {"own-disk", "raw-volume"}, // its writable layer, and its VOLUME paths
	"pod":             {"own-disk", "raw-volume"},
	"copies":          {"disk-with-copies", "volume-with-copies"},
	"scratch_volumes": {}, // empty at each boot: see TestScratchVolumeLastsAsLongAsTheMemoryOfItsGuest
	"shares":          {}, // host directories, which Blixard neither creates nor deletes
}

// otherFields are the fields of a spec that define no storage.
var otherFields = []string{
	"hypervisor", "vcpus", "memory_bytes", "restart_policy", "on_host_loss", "on_lease_end", "require", "lease", "stop_grace", "priority",
	"on_update", "prebuild", "health", "interfaces", "devices", "machine", "template", "delete_after_end", "one_off", "max_restarts", "cpu_shares", "secrets", "service", "domains", "backup", "start_after",
	"memory_reservation_bytes", "vcpu_reservation", "backup_system", "backup_exclude", "cpu_model", "kernel_version",
}

func TestDiskMatrix(t *testing.T) {
	if _, err := os.Stat("/dev/kvm"); err != nil && os.Getenv("BLIXARD_MATRIX") != "guests" {
		t.Skipf("the fake hypervisors need --kvm yes, which requires the device: %v; BLIXARD_MATRIX=guests runs without it", err)
	}
	t.Parallel()
	for _, part := range []struct {
		name string
		rows []row
	}{{"calm", calmRows}, {"disasters", disasters}} {
		t.Run(part.name, func(t *testing.T) {
			if part.name == "disasters" {
				testtier.SkipUnlessSlow(t)
			}
			t.Parallel()
			m := newMatrix(t)
			for _, r := range part.rows {
				if !r.slow || testtier.IsSlow() {
					m.runRow(t, r)
				}
			}
		})
	}
}

// The matrix must have each command, each field of the spec and each format of volumes.
func TestDiskMatrixIsComplete(t *testing.T) {
	rows := slices.Concat(calmRows, disasters)
	tried := map[string]bool{}
	for _, r := range rows {
		if len(r.cells) != len(storages) || strings.Trim(r.cells, cellKinds) != "" {
			t.Errorf("%s has the cells %q for %d kinds of storage", r.name, r.cells, len(storages))
		}
		for name := range strings.SplitSeq(r.name, ", ") {
			tried[name] = true
		}
	}
	for _, leaf := range grammar().Leaves(false) {
		name, _, _ := strings.Cut(strings.TrimPrefix(leaf.FullPath(), grammar().Name+" "), " (") // aliases
		if (harmless[name] == "") != tried[name] {
			t.Errorf("blixard %s must be in a row of the matrix, or be harmless", name)
		}
	}
	fields := (&blixardv1.VMSpec{}).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		name := string(fields.Get(i).Name())
		kinds, holds := specFields[name]
		if holds == slices.Contains(otherFields, name) {
			t.Errorf("%s of a VM's spec must be a kind of storage, or none", name)
		}
		for _, kind := range kinds {
			if !slices.ContainsFunc(storages, func(s storage) bool { return s.name == kind }) {
				t.Errorf("no column is %s", kind)
			}
		}
	}
	for n, format := range logv1.VolumeFormat_name {
		kind := strings.ToLower(strings.TrimPrefix(format, "VOLUME_FORMAT_")) + "-volume"
		if logv1.VolumeFormat(n) == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
			kind = "process-directory"
		}
		isOnlyImported := logv1.VolumeFormat(n) == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2
		if n != 0 && !isOnlyImported && !slices.ContainsFunc(storages, func(s storage) bool { return s.name == kind }) {
			t.Errorf("no column is %s", kind)
		}
	}
}

// matrix is a cluster with a VM for each kind of storage.
type matrix struct {
	*nixCluster
	real          bool                // guests are real
	copied        []string            // the VMs with copies; none if the fake hypervisor can't get them
	marked        map[string][]string // the marks printed last, by VM/disk
	snapshotMarks map[string][]string // the marks at the time of the snapshot or the backup
	faults        []error             // the failures of the current row
}

// recordFault records a failure of the current row, and continues.
func (m *matrix) recordFault(format string, args ...any) {
	m.faults = append(m.faults, fmt.Errorf(format, args...))
}

func newMatrix(t *testing.T) *matrix {
	m := &matrix{real: os.Getenv("BLIXARD_MATRIX") == "guests", marked: map[string][]string{}, snapshotMarks: map[string][]string{}}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	programs := t.TempDir()
	if err := os.Symlink(self, filepath.Join(programs, fakevmm.CloudHypervisor)); err != nil {
		t.Fatal(err)
	}
	m.nixCluster = startNixCluster(t, 3, func(o *options) {
		if testtier.IsSlow() { // only the slow rows lose hosts
			o.settings = &logv1.Settings{LeaseMs: 6000, RenewMs: 800, LongLeaseMs: 10_000, MaxVmLeaseMs: 10_000}
		}
		change := o.change
		o.change = func(i int, n *Node) {
			change(i, n)
			if !m.real {
				n.Env = append(n.Env, "BLIXARD_KVM=yes", "PATH="+programs+":"+os.Getenv("PATH"))
			}
		}
	})
	kernel := filepath.Join(programs, "kernel")
	initrd := ""
	if m.real {
		kernel, initrd = guestFiles(t)
		m.Must("image", "upload", initrd, "guest")
	} else if err := os.WriteFile(kernel, []byte("\x7fELF of a guest that is played"), 0o600); err != nil {
		t.Fatal(err)
	}
	m.Must("image", "upload", kernel, "kernel")
	seed := filepath.Join(programs, "seed")
	f, err := os.Create(seed)
	if err == nil {
		_, err = testmarks.Append(f, testmarks.Offset, "seed")
		err = errors.Join(err, f.Truncate(8<<20), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	m.marked["image/seeded"] = []string{"seed"}
	m.Must("image", "upload", seed, "seed")
	for _, name := range []string{"raw", "extra", "archive"} {
		m.Must("volume", "create", name, "--size", "16")
	}
	m.Must(m.createArgs("image", "own,seeded", "--disk", "name=own,size=8", "--disk", "name=seeded,source=seed")...)
	m.Must(m.createArgs("data", "raw,extra", "--volume", "raw", "--volume", "extra")...)
	m.Must(m.createArgs("reader", "archive", "--volume", "archive")...)
	if _, err := os.Stat(fusedisk.Device); m.real || (err == nil && os.Geteuid() == 0) {
		m.copied = []string{"twice", "mirrored"}
		m.Must("volume", "create", "safe", "--size", "16", "--copies", "2")
		m.Must(m.createArgs("twice", "own", "--disk", "name=own,size=8", "--copies", "2")...)
		m.Must(m.createArgs("mirrored", "safe", "--volume", "safe")...)
	}
	m.Must("--timeout", "180s", "vm", "create", "flake", "--memory", "64", "--flake", m.writeFlake("one", "boots=no", "marks=yes"))
	m.Must("vm", "create", "program", "--memory", "64", "--process", "--", "/bin/sh", "-c", markProgram)
	m.recordMarks(t)
	m.Must("vm", "update", "reader", "--volume", "archive:ro", "--now")
	m.runOnAll("vm", "restart")
	m.recordMarks(t)
	m.Must("snapshot", "create", "image", "kept")
	m.marked["snapshot/own"] = m.marked["image/own"]
	return m
}

// markProgram marks its directory as guests mark their disks.
const markProgram = `echo "$BLIXARD_ATTEMPT-$$-$(date +%N)" >>marks; sync marks
echo "blixard-guest: disk dir has the marks" $(cat marks)
echo "blixard-guest: up name=$BLIXARD_NAME uid=$BLIXARD_UID attempt=$BLIXARD_ATTEMPT"
exec sleep 1000000`

// createArgs returns the command that creates a VM which boots an image and marks the given disks.
func (m *matrix) createArgs(name, disks string, more ...string) []string {
	args := []string{"--timeout", "120s", "vm", "create", name, "--memory", "192", "--kernel", "kernel", "--cmdline", "blixard.tick=1s blixard.note=" + disks}
	if m.real {
		args = append(args, "--initrd", "guest")
	} else {
		args = append(args, "--hypervisor", "cloud-hypervisor")
	}
	return append(args, more...)
}

func (m *matrix) imageVMs() []string { return append([]string{"image", "data", "reader"}, m.copied...) }

// isSkipped reports whether this machine can't have a kind of storage.
func (m *matrix) isSkipped(s storage) bool {
	return m.copied == nil && strings.HasSuffix(s.name, "-with-copies")
}

// existingVMs returns the names of the matrix's VMs that currently exist.
func (m *matrix) existingVMs() (names []string) {
	for _, s := range storages {
		if s.vm != "" && !slices.Contains(names, s.vm) {
			if v, _ := m.VM(s.vm); v != nil {
				names = append(names, s.vm)
			}
		}
	}
	return names
}

// runOnAll runs a command with the names of all VMs.
func (m *matrix) runOnAll(command ...string) {
	m.t.Helper()
	m.Must(append(append([]string{"-y", "--timeout", "120s"}, command...), m.existingVMs()...)...)
}

// inSubtest runs do, and reports the failures of the cluster's helpers to t.
func (m *matrix) inSubtest(t *testing.T, do func()) {
	was := m.t
	m.t = t
	for _, n := range m.nodes {
		n.t = t
	}
	defer func() {
		m.t = was
		for _, n := range m.nodes {
			n.t = was
		}
	}()
	do()
}

// runRow performs a row, restarts the VMs, and checks each cell.
func (m *matrix) runRow(t *testing.T, r row) {
	t.Run(strings.ReplaceAll(r.name, ", ", "+"), func(t *testing.T) {
		m.faults = nil
		m.inSubtest(t, func() { r.do(m) })
		if err := errors.Join(m.faults...); err != nil {
			t.Error(err)
		}
		m.inSubtest(t, func() { m.Run(append([]string{"-y", "--timeout", "60s", "vm", "restart"}, m.existingVMs()...)...) })
		for i, s := range storages {
			t.Run(s.name, func(t *testing.T) {
				m.inSubtest(t, func() {
					if err := m.checkCell(s, r.cells[i]); err != nil {
						t.Error(err)
					}
				})
			})
		}
	})
}

// checkCell compares the marks on a disk with those that were there before.
func (m *matrix) checkCell(s storage, cell byte) error {
	vm := s.vm
	if cell == '.' || m.isSkipped(s) {
		return nil
	}
	if s.name == "snapshot" {
		vm = "snapshot"
		if cell == '-' {
			return nil
		}
		r := m.Run("--timeout", "60s", "vm", "clone", "kept", vm)
		defer m.Run("-y", "--timeout", "60s", "vm", "delete", vm)
		if r.code != 0 {
			return fmt.Errorf("the snapshot is of no use: %v", r)
		}
	}
	key := vm + "/" + s.disk
	want := m.marked[key]
	isOlder := cell == '<' || cell == 'b'
	if isOlder {
		want = m.snapshotMarks[key]
	}
	if v, _ := m.VM(vm); v == nil {
		if cell != '-' {
			return fmt.Errorf("VM %s is gone", vm)
		}
		return nil
	}
	got, err := m.marksOn(vm, s.disk)
	if err != nil {
		return err
	}
	if s.name != "snapshot" {
		defer func() { m.marked[key] = got }()
	}
	if len(got) < len(want) || !slices.Equal(got[:len(want)], want) {
		return fmt.Errorf("%s of VM %s was lost, or is old:\nit had %v\nnow has %v", s.disk, vm, want, got)
	}
	if isOlder && slices.Contains(got, m.marked[key][len(m.marked[key])-1]) {
		return fmt.Errorf("%s of VM %s has marks from after the snapshot or the backup: %v", s.disk, vm, got)
	}
	return nil
}

// recordMarks records the current marks of the disks of some VMs, or else of all.
func (m *matrix) recordMarks(t *testing.T, vms ...string) {
	t.Helper()
	for _, s := range storages {
		if s.vm == "" || m.isSkipped(s) || (len(vms) > 0 && !slices.Contains(vms, s.vm)) {
			continue
		}
		got, err := m.marksOn(s.vm, s.disk)
		if err != nil {
			t.Fatal(err)
		}
		m.marked[s.vm+"/"+s.disk] = got
	}
}

var marksLine = regexp.MustCompile(`disk (\S+) has the marks ([^\r\n]*)`)

// marksOn returns the marks that the latest start of a VM has printed for a disk.
func (m *matrix) marksOn(vm, disk string) ([]string, error) {
	m.t.Helper()
	timeout := 30 * time.Second
	if m.real {
		timeout = 120 * time.Second
	}
	last := ""
	for start := time.Now(); time.Since(start) < timeout; time.Sleep(pollInterval(time.Since(start))) {
		v, node := m.VM(vm)
		last = fmt.Sprintf("%s on %q: %s %s", recordPhase(v), node, v.GetStatus().GetMessage(), v.GetStatus().GetLastFailure().GetMessage())
		if v.GetStatus().GetPhase() != logv1.Phase_PHASE_RUNNING {
			continue
		}
		said := m.Run("logs", "--no-saved", vm).out
		up := regexp.MustCompile(fmt.Sprintf(`up name=\S+ uid=%s attempt=%d\r?\n`, v.GetUid(), v.GetStatus().GetAttempt())).FindAllStringIndex(said, -1)
		if len(up) == 0 {
			continue
		}
		all := marksLine.FindAllStringSubmatch(said[:up[len(up)-1][0]], -1)
		for _, found := range slices.Backward(all) {
			if found[1] == disk {
				return strings.Fields(found[2]), nil
			}
		}
		return nil, fmt.Errorf("VM %s has no disk %s: %s", vm, disk, tailOf(said, 500))
	}
	return nil, fmt.Errorf("VM %s does not run: %s", vm, last)
}

// updateAndRollBack adds a disk, and removes it by a rollback. The content must be intact when the
// VM gets the disk back.
func (m *matrix) updateAndRollBack() {
	for _, vm := range m.existingVMs() {
		m.Must("--timeout", "120s", "vm", "update", vm, "--priority", "1", "--now")
	}
	cmdline := "blixard.tick=1s blixard.note=own,seeded,added"
	m.Must("--timeout", "120s", "vm", "update", "image", "--disk", "name=added,size=8", "--cmdline", cmdline, "--now")
	before, err := m.marksOn("image", "added")
	if err != nil {
		m.t.Fatal(err)
	}
	added, _ := m.VM("image")
	for _, vm := range m.existingVMs() {
		m.Must("--timeout", "120s", "vm", "rollback", vm, "--now")
	}
	m.Must("--timeout", "120s", "vm", "rollback", "image", "--to", fmt.Sprint(added.GetSpecGeneration()), "--now")
	if after, err := m.marksOn("image", "added"); err != nil || len(after) <= len(before) || !slices.Equal(after[:len(before)], before) {
		m.recordFault("the disk that an update had added is back, and had %v, and has %v: %v", before, after, err)
	}
	// The name of the disk is in use again, so a new disk with that name is rejected.
	if r := m.Run("--timeout", "120s", "vm", "update", "image", "--disk", "name=added,source=seed"); r.code == 0 {
		m.recordFault("there are two disks of one name: %v", r)
	}
}

// pauseAndResume pauses and resumes all VMs except the flake, whose runner cannot pause.
func (m *matrix) pauseAndResume() {
	for _, how := range []string{"pause", "resume"} {
		m.Must(append([]string{"--timeout", "60s", "vm", how, "program"}, m.imageVMs()...)...)
	}
}

// hideFiles moves the files of stopped VMs away. No VM starts without them, and all start
// when the files are back. A VM with copies loses the file of its writer permanently, and starts from the other one.
func (m *matrix) hideFiles() {
	m.runOnAll("vm", "stop")
	for _, name := range m.copied {
		m.awaitCopies(name, 2)
		vm, node := m.VM(name)
		if err := os.RemoveAll(filepath.Join(m.Named(node).DataDir, "host", "volumes", vm.GetVolumes()[0].GetUid())); err != nil {
			m.t.Fatal(err)
		}
	}
	hidden := map[string]string{}
	for _, s := range storages {
		if s.vm == "" || strings.HasSuffix(s.name, "-with-copies") {
			continue
		}
		vm, node := m.VM(s.vm)
		held := vm.Volumes[0] // the only one of a flake or a process
		for _, h := range vm.Volumes {
			if h.Volume == s.disk || h.OwnDisk == s.disk {
				held = h
			}
		}

		path := filepath.Join(m.Named(node).DataDir, "host", "volumes", held.Uid, "disk")
		hidden[path] = path + ".hidden"
		if err := os.Rename(path, hidden[path]); err != nil {
			m.t.Fatal(err)
		}
	}
	for _, vm := range m.existingVMs() {
		if r := m.Run("--timeout", "5s", "vm", "start", vm); r.code == 0 && !slices.Contains(m.copied, vm) {
			m.recordFault("VM %s starts without its files", vm)
		}
	}
	m.runOnAll("vm", "stop")
	for path, at := range hidden {
		if err := errors.Join(os.RemoveAll(path), os.Rename(at, path)); err != nil {
			m.t.Fatal(err)
		}
	}
	for _, vm := range m.existingVMs() {
		m.Eventually(60*time.Second, vm+" starts with its files", func() error {
			if r := m.Run("--timeout", "60s", "vm", "start", vm); r.code != 0 {
				return errors.New(r.err)
			}
			return nil
		})
	}
}

// migrateAll migrates each VM live to any host. A migration may be refused.
func (m *matrix) migrateAll() {
	for _, vm := range m.existingVMs() {
		r := m.Run("--timeout", "120s", "vm", "migrate", vm)
		m.t.Logf("vm migrate %s: exit %d %s", vm, r.code, strings.TrimSpace(r.err))
	}
}

// migrateAllOffline moves each VM while it runs, and again while it is stopped. No move may be refused.
func (m *matrix) migrateAllOffline() {
	moveAll := func() {
		for _, vm := range m.existingVMs() {
			from := m.HostOf(vm)
			r := m.Run("--timeout", "120s", "vm", "migrate", "--offline", vm)
			if r.code != 0 || m.HostOf(vm) == from {
				m.recordFault("VM %s has not left %s: %v", vm, from.Name, r)
			}
		}
	}

	moveAll()
	m.runOnAll("vm", "stop")
	moveAll()
	m.runOnAll("vm", "start")
}

// drainAll drains each host, and restores it.
func (m *matrix) drainAll() {
	for _, n := range m.nodes {
		m.Run("--timeout", "20s", "node", "drain", "--yes", n.Name)
		m.Must("node", "uncordon", n.Name)
		m.Must("node", "cordon", n.Name)
		m.Must("node", "uncordon", n.Name)
	}
}

// revertToSnapshot reverts each VM that boots an image. The replaced data of named volumes must become orphaned disks.
func (m *matrix) revertToSnapshot() {
	maps.Copy(m.snapshotMarks, m.marked)
	for _, vm := range m.imageVMs() {
		r := m.Run("--timeout", "120s", "snapshot", "create", vm, "moment")
		if r.code != 0 {
			m.t.Fatal(r)
		}

		m.Must("--timeout", "120s", "vm", "restart", vm)
		m.recordMarks(m.t.(*testing.T), vm)
		m.Must("-y", "--timeout", "120s", "snapshot", "restore", "moment")
		m.checkReplacedData(vm)
		m.Must("-y", "--timeout", "60s", "snapshot", "delete", "moment")
	}
}

// checkReplacedData checks that the orphaned disks are the written, named volumes of a VM as they were before its revert.
func (m *matrix) checkReplacedData(vm string) {
	want := map[string][]string{"data": {"extra", "raw"}, "mirrored": {"safe"}}[vm]
	orphans := orPanic(m.Client().API.Disk.ListOrphanedDisks(testContext(m.t), &blixardv1.ListOrphanedDisksRequest{}))

	var got []string
	for _, orphan := range orphans.Disks {
		got = append(got, orphan.Disk)
		m.Must("disk", "restore", orphan.Node+"/"+orphan.Id, "found")
		m.Must(m.createArgs("finder", "found", "--volume", "found")...)
		m.checkMarks("finder", "found", m.marked[vm+"/"+orphan.Disk])
		m.Must("-y", "--timeout", "60s", "vm", "delete", "--volumes", "finder")
		m.Eventually(time.Minute, "the volume is deleted", func() error {
			if r := m.Run("volume", "get", "found"); r.code == 0 {
				return errors.New(r.out)
			}
			return nil
		})
	}

	slices.Sort(got)
	if !slices.Equal(got, want) {
		m.recordFault("the revert of VM %s has left the orphaned disks %q, want %q", vm, got, want)
	}
}

// checkMarks checks that the marks on a disk begin with want.
func (m *matrix) checkMarks(vm, disk string, want []string) {
	got, err := m.marksOn(vm, disk)
	if err != nil || len(got) < len(want) || !slices.Equal(got[:len(want)], want) {
		m.recordFault("%s of VM %s has the marks %v, want %v first: %v", disk, vm, got, want, err)
	}
}

// cloneAll clones each VM that boots an image, and deletes the clone with its volumes.
func (m *matrix) cloneAll() {
	for _, vm := range m.imageVMs() {
		m.Must("--timeout", "120s", "snapshot", "create", vm, "moment")
		m.Must("--timeout", "120s", "vm", "clone", "moment", "twin")
		for _, s := range storages {
			if s.vm == vm {
				m.checkMarks("twin", s.disk, m.marked[vm+"/"+s.disk])
			}
		}
		m.deleteTwinOf(vm)
		m.Must("-y", "--timeout", "60s", "snapshot", "delete", "moment")
	}
}

// deleteTwinOf deletes the duplicate of a VM with all its volumes.
func (m *matrix) deleteTwinOf(vm string) {
	m.Must("-y", "--timeout", "60s", "vm", "delete", "--volumes", "twin")
	if vm == "reader" { // --volumes keeps what a VM has only read
		m.Must("-y", "--timeout", "60s", "volume", "delete", "twin-archive")
	}
}

// restoreFromBackups restores each VM beside itself, and then in place. Each replaced file must become an orphaned disk.
func (m *matrix) restoreFromBackups() {
	maps.Copy(m.snapshotMarks, m.marked)
	m.Must("--timeout", "60s", "vm", "stop", "flake") // its runner can't pause
	m.enableBackups()
	m.Must("-y", "backup", "disable")
	m.runOnAll("vm", "restart")
	m.recordMarks(m.t.(*testing.T))

	for _, vm := range m.existingVMs() {
		m.Must("backup", "restore", "vm/"+vm, "--name", "twin")
		m.Must("--timeout", "120s", "vm", "start", "twin")
		for _, s := range storages {
			if s.vm == vm {
				m.checkMarks("twin", s.disk, m.snapshotMarks[vm+"/"+s.disk])
			}
		}
		m.deleteTwinOf(vm)

		replaced := m.writtenFiles(vm)
		m.Must("backup", "restore", "vm/"+vm)
		for _, file := range replaced {
			m.mustEventually("-y", "disk", "purge", file)
		}
		if slices.Contains(m.copied, vm) {
			m.awaitCopies(vm, 2)
		}
	}
}

// writtenFiles returns each copy of the volumes that a VM writes, as HOST/UID.
func (m *matrix) writtenFiles(vm string) (files []string) {
	state := orPanic(stateOf(testContext(m.t), m.Client()))
	for _, hold := range state.VM(vm).Volumes {
		if hold.ReadOnly {
			continue
		}

		volume := state.VolumeByUID(hold.Uid)
		files = append(files, volume.Node+"/"+volume.Uid)
		for _, other := range volume.Copies {
			files = append(files, state.Node(other.NodeId).Name+"/"+volume.Uid)
		}
	}
	return files
}

func (m *matrix) growVolumes() {
	for _, name := range []string{"raw", "extra", "archive"} {
		m.Must("volume", "update", name, "--size", "24")
		if r := m.Run("volume", "create", name, "--size", "16"); r.code == 0 {
			m.recordFault("there are two volumes %s", name)
		}
		if r := m.Run("-y", "volume", "delete", name); r.code == 0 {
			m.recordFault("volume %s is deleted while a VM has it", name)
		}
	}
}

// awaitCopies waits until a number of hosts have all data of a VM, and returns the ids of those that don't run it.
func (m *matrix) awaitCopies(vm string, count int) (others []uint64) {
	m.t.Helper()
	m.Await(vm, 120*time.Second, fmt.Sprintf("has %d copies", count), func(v *logv1.VM, _ string) bool {
		others = v.GetCopyNodes()
		return len(others) == count-1
	})
	return others
}

func (m *matrix) changeCopyCount() {
	for _, count := range []int{3, 1, 2} {
		if m.copied != nil {
			m.Must("-y", "--timeout", "120s", "volume", "update", "safe", "--copies", fmt.Sprint(count))
			m.awaitCopies("mirrored", count)
		}
	}
}

// recoverVolume loses a writer whose other copy was dropped, but has missed no mark. The writer's file must be kept.
func (m *matrix) recoverVolume() {
	if m.copied == nil {
		return
	}
	id := m.awaitCopies("mirrored", 2)[0]
	writer := m.HostOf("mirrored")
	mirror := m.Named(orPanic(stateOf(testContext(m.t), m.Client())).Node(id).GetName())
	mirror.Lose()
	m.awaitCopies("mirrored", 1)
	writer.Lose()
	mirror.Start().Await()
	m.Eventually(120*time.Second, "the loss is accepted", func() error {
		if r := m.Run("-y", "--timeout", "60s", "volume", "recover", "safe", "--from", mirror.Name); r.code != 0 {
			return errors.New(r.err)
		}
		return nil
	})
	m.Await("mirrored", 120*time.Second, "runs on "+mirror.Name, func(v *logv1.VM, node string) bool {
		return node == mirror.Name && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	writer.Start().Await()
	m.AwaitReady()
	m.AwaitOutput("safe", "disk", "list", "--orphaned")
	for _, vm := range m.existingVMs() {
		m.Await(vm, 120*time.Second, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
	}
}

// adoptOrphan turns one orphaned disk into a volume, and deletes another.
func (m *matrix) adoptOrphan() {
	vm, node := m.VM("data")
	volumes := filepath.Join(m.Named(node).DataDir, "host", "volumes")
	for _, uid := range []string{"9-8", "9-9"} {
		for _, v := range vm.GetVolumes() {
			if v.GetVolume() != "raw" {
				continue
			}
			from := filepath.Join(volumes, v.GetUid())
			to := filepath.Join(volumes, uid)
			if err := os.CopyFS(to, os.DirFS(from)); err != nil {
				m.t.Fatal(err)
			}
			record := fmt.Sprintf(`{"version":1,"uid":%q,"name":"lost","format":1}`, uid)
			if err := os.WriteFile(filepath.Join(to, "volume.json"), []byte(record), 0o600); err != nil {
				m.t.Fatal(err)
			}
		}
	}
	if out := m.Must("disk", "list", "--orphaned"); !strings.Contains(out, "9-8") || !strings.Contains(out, "9-9") {
		m.t.Fatal(out)
	}
	if bytes, ok := metricValue(m.Named(node).scrapeMetrics(), "blixard_host_orphaned_disk_bytes"); !ok || bytes == 0 {
		m.recordFault("the metric for orphaned disks is %v", bytes)
	}
	m.Must("disk", "restore", node+"/9-9", "found")
	m.Must("-y", "disk", "purge", node+"/9-8")
	if out := m.Must("disk", "list", "--orphaned", "-o", "name"); strings.Contains(out, "9-") {
		m.recordFault("left after both have gone: %s", out)
	}
	m.Must(m.createArgs("finder", "found", "--volume", "found")...)
	want := m.marked["data/raw"]
	if got, err := m.marksOn("finder", "found"); err != nil || len(got) <= len(want) || !slices.Equal(got[:len(want)], want) {
		m.recordFault("the attached disk had %v, and has %v: %v", want, got, err)
	}
	m.Must("-y", "--timeout", "60s", "vm", "delete", "--volumes", "finder")
}

// deleteAll deletes all VMs, one of them with --volumes. Read-only volumes must be kept.
func (m *matrix) deleteAll() {
	m.Must(append([]string{"-y", "--timeout", "60s", "vm", "delete", "image", "data", "flake", "program"}, m.copied...)...)
	if m.copied != nil {
		m.Must(m.createArgs("mirrored", "safe", "--volume", "safe")...)
	}
	m.Must("-y", "--timeout", "60s", "vm", "delete", "--volumes", "reader")
	m.Must(m.createArgs("data", "raw,extra", "--volume", "raw", "--volume", "extra")...)
	if r := m.Run(m.createArgs("reader", "archive", "--volume", "archive:ro")...); r.code != 0 {
		m.t.Logf("the volume that was read-only: %v", r)
	}
}

// loseHost turns each host off until its VMs may run elsewhere, and on again.
func (m *matrix) loseHost() {
	for _, n := range m.nodes {
		// A host is fenced only if something waits for that.
		m.createOnNode(m.indexOf(n), "mover")
		n.Lose()
		m.Eventually(90*time.Second, n.Name+" is fenced", func() error {
			r, err := m.Client().API.Node.GetNode(testContext(m.t), &blixardv1.GetNodeRequest{Name: n.Name})
			if err == nil && r.GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_LOST {
				err = fmt.Errorf("it is %s", r.GetStatus())
			}
			return err
		})
		for _, vm := range m.existingVMs() {
			m.Await(vm, bootTimeout, "runs elsewhere, or has lost its host", func(v *logv1.VM, node string) bool {
				p := v.GetStatus().GetPhase()
				return (node != n.Name && p == logv1.Phase_PHASE_RUNNING) || p == logv1.Phase_PHASE_UNREACHABLE
			})
		}
		n.Start().Await()
		m.Must("vm", "delete", "-y", "mover")
		m.AwaitReady()
		for _, vm := range m.existingVMs() {
			m.Await(vm, bootTimeout, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
		}
	}
}

// restoreCluster restores the cluster from a backup that is older than several migrations and
// restarts.
func (m *matrix) restoreCluster() {
	file := filepath.Join(m.dir, "backup")
	m.Must("cluster", "save-state", file)
	for range 2 {
		for _, vm := range m.existingVMs() {
			from := m.HostOf(vm).Name
			r := m.Run("--timeout", "120s", "vm", "migrate", vm)
			if r.code != 0 {
				r = m.Run("--timeout", "120s", "vm", "migrate", "--offline", vm)
			}
			m.t.Logf("vm migrate %s from %s: exit %d", vm, from, r.code)
		}
	}
	m.runOnAll("vm", "restart")
	m.recordMarks(m.t.(*testing.T))
	for _, n := range m.nodes[1:] {
		n.Kill()
	}
	m.restoreOn(m.nodes[0], file)
	for _, n := range m.nodes[1:] {
		n.Start().Await()
		m.Must(n.atSocket("-y", "cluster", "rejoin", m.nodes[0].Address)...)
	}
	m.finishRestore()
	for _, vm := range m.existingVMs() {
		m.Await(vm, 4*time.Minute, "runs again", phaseIs(logv1.Phase_PHASE_RUNNING))
	}
}
