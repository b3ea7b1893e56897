package restore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
)

var kernelDigest = strings.Repeat("a", 64)

// parse reads a message in the text format. KERNEL stands for the field with the only image.
func parse[M proto.Message](t *testing.T, m M, text string) M {
	t.Helper()
	text = strings.ReplaceAll(text, "KERNEL", fmt.Sprintf("kernel { digest: %q size_bytes: 9 }", kernelDigest))
	if err := prototext.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

// scene is a real state with the hosts n1 and n2, and the manifests of a repository.
type scene struct {
	t          *testing.T
	state      *cluster.State
	backups    []*logv1.BackupManifest
	unreadable error
	// missing has the ids of the backups that only the inventory has.
	missing []string
	// shareObstacle is the answer of each host about a share.
	shareObstacle string
}

func newScene(t *testing.T) *scene {
	s := &scene{t: t, state: cluster.New()}
	s.do(`init { cluster_id: "cluster-a" generation: 1 settings { %v } node { name: "n1" address: "n1:1" server: true host: true max_cluster_version: %d } }`,
		record.DefaultSettings(), cluster.MaxClusterVersion)
	s.do(`add_node { name: "n2" address: "n2:1" host: true max_cluster_version: %d }`, cluster.MaxClusterVersion)
	for _, name := range []string{"n1", "n2"} {
		s.do(`host_boot { node_id: %d boot_id: %q facts { capacity { vcpus: 8 memory_mib: 4096 disk_mib: 1000 }
			hypervisors { hypervisor: HYPERVISOR_QEMU } nix: true shares: true allow_paths: "/srv" } }`, s.state.NodeByName(name).Id, name)
		s.do(`host_report { node_id: %d boot_id: %q epoch: 1 network { mode: NETWORK_MODE_ROOT public_key: "%32[2]s" port: 1 } }`,
			s.state.NodeByName(name).Id, name)
	}
	s.do(`announce_artifact { digest: %q size: 9 node_id: %d }`, kernelDigest, cluster.FirstID)
	return s
}

func (s *scene) do(format string, args ...any) {
	s.t.Helper()
	cmd := parse(s.t, &logv1.Command{}, fmt.Sprintf(format, args...))
	if cmd.Tags != nil {
		cmd.RequestId = fmt.Sprintf("%d-%032[1]d", s.state.Revision())
	}
	if resp := s.state.Apply(s.state.Revision()+1, 1, cmd); resp.Error != nil {
		s.t.Fatal(resp.Error)
	}
}

// addVM creates a stopped VM. A name such as shop-db makes it a resource of the project shop.
func (s *scene) addVM(name, spec string) {
	s.t.Helper()
	tags := ""
	if project, _, isInProject := strings.Cut(name, "-"); isInProject {
		tags = fmt.Sprintf(`project: %q tags { annotations { key: %q value: "{}" } }`, project, vmspec.RecordAnnotation)
	}
	s.do(`%s create_vm { name: %q stopped: true spec { %s } }`, tags, name, spec)
}

func projectOf(vm *logv1.VM) string { return vmspec.DeployedProject(vm) }

// backUp saves a VM as if it ran. The Nth backup has the id 0000000N, and is from the second N.
func (s *scene) backUp(name string) *logv1.BackupManifest {
	vm := proto.CloneOf(s.state.VM(name))
	vm.Run = true
	number := len(s.backups) + 1
	summary := &logv1.BackupSummary{
		Id: fmt.Sprintf("%08d", number), Time: &timestamppb.Timestamp{Seconds: int64(number)}, ClusterId: "cluster-a",
		Generation: 1, Revision: s.state.Revision(), Uid: vm.Uid,
		Kind: logv1.SubjectKind_SUBJECT_KIND_VM, Name: name, Project: projectOf(vm), Images: []string{kernelDigest},
	}
	manifest := &logv1.BackupManifest{Summary: summary, Vm: vm, ProjectVms: map[string]string{}}

	for _, volume := range s.state.HeldVolumes(vm) {
		volume = proto.CloneOf(volume)
		volume.SetCreated()
		manifest.Volumes = append(manifest.Volumes, volume)
		if volume.Spec.Backup != "off" {
			summary.Volumes = append(summary.Volumes, &logv1.SavedVolume{Uid: volume.Uid, Name: volume.Name, Disk: volume.Disk})
		}
	}
	for _, nic := range vm.Spec.NetworkInterfaces() {
		manifest.Networks = append(manifest.Networks, s.state.Network(nic.GetNetwork()))
	}
	for _, mount := range vm.Spec.Secrets {
		manifest.Secrets = append(manifest.Secrets, &logv1.SavedSecret{Record: s.state.Secret(mount.Secret), Value: []byte("old")})
	}
	s.state.VMs("", func(other *logv1.VM) bool {
		if projectOf(other) == projectOf(vm) {
			manifest.ProjectVms[other.Name] = other.Uid
		}
		return true
	})

	s.backups = append(s.backups, manifest)
	return manifest
}

func (s *scene) tryPlan(request string) (*plan, error) {
	manifests := map[string]*logv1.BackupManifest{}
	from := sources{
		state:         s.state.ReadOnlyCopy(),
		server:        cluster.FirstID,
		listing:       &repository.Listing{Unreadable: s.unreadable},
		readManifest:  func(id string) (*logv1.BackupManifest, error) { return manifests[id], nil },
		secretDiffers: func(present *logv1.Secret, value []byte) bool { return string(present.Encrypted) != string(value) },
		inspectShare: func(_ *logv1.Node, share *hostv1.HostShare) (*hostv1.InspectShareResponse, error) {
			return &hostv1.InspectShareResponse{ResolvedPath: share.Path, Exists: true, Obstacle: s.shareObstacle}, nil
		},
	}
	for _, manifest := range s.backups {
		if slices.Contains(s.missing, manifest.Summary.Id) {
			from.missing = append(from.missing, manifest.Summary)
			continue
		}
		from.listing.Backups = append(from.listing.Backups, manifest.Summary)
		manifests[manifest.Summary.Id] = manifest
	}
	return newPlan(from, parse(s.t, &blixardv1.RestoreBackupRequest{}, request))
}

// wantPlan checks the items of a plan, each as NAME@NUMBER with the number of its backup.
func (s *scene) wantPlan(request string, want ...string) *plan {
	s.t.Helper()
	p, err := s.tryPlan(request)
	if err != nil {
		s.t.Fatal(err)
	}

	var got []string
	for _, item := range p.public().Items {
		got = append(got, fmt.Sprint(item.Name, "@", item.BackupTime.Seconds))
	}
	if !slices.Equal(got, want) {
		s.t.Fatalf("{%s} restores %v, want %v", request, got, want)
	}
	return p
}

func (s *scene) wantRefusal(request, words string) {
	s.t.Helper()
	if _, err := s.tryPlan(request); err == nil || !strings.Contains(err.Error(), words) {
		s.t.Errorf("{%s} returns %v, want %q", request, err, words)
	}
}

func wantNote(t *testing.T, p *plan, words string) {
	t.Helper()
	if !strings.Contains(strings.Join(p.notes, "\n"), words) {
		t.Errorf("the notes are %q, want %q", p.notes, words)
	}
}

const withDisk = `boot { KERNEL disks { name: "data" size_bytes: 0x1000000 } } `

func TestPlanChoosesBackupByTimeOrID(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk)
	s.backUp("db")
	s.backUp("db")
	s.backUp("db").Summary.ClusterId = "theirs"

	s.wantPlan(`name: "db"`, "db@2")
	s.wantPlan(`name: "db" time { seconds: 1 }`, "db@1")
	s.wantPlan(`name: "db" backup_ids: "00000003"`, "db@3")
	s.wantRefusal(`name: "db" time { }`, "or earlier")
	s.wantRefusal(`name: "db" backup_ids: "0000"`, "more digits")
	s.wantRefusal(`name: "web" backup_ids: "00000001"`, "does not contain")
}

func TestNewestBackupFollowsTheLog(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk)
	s.backUp("db").Summary.Time.Seconds = 1e9 // by a wrong clock
	s.backUp("db")
	s.backUp("db").Summary.Generation = 2 // of a trial recovery
	s.wantPlan(`name: "db"`, "db@2")
}

func TestUnreadableBackupIsNotSkippedSilently(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk)
	s.backUp("db")
	s.unreadable = errors.New("a snapshot is damaged")

	s.wantRefusal(`name: "db"`, "may be the newest one")
	s.wantPlan(`name: "db" backup_ids: "00000001"`, "db@1")
}

func TestResourceDoesNotGetTheBackupOfANamesake(t *testing.T) {
	s := newScene(t)
	s.addVM("shop-db", withDisk)
	s.addVM("shop-web", withDisk)
	s.backUp("shop-db")
	s.do(`delete_vm { name: "shop-db" }`)
	s.addVM("shop-db", withDisk)
	s.backUp("shop-web")

	wantNote(t, s.wantPlan(`name: "shop"`, "shop-web@2"), "shop-db has no backup")
	s.wantRefusal(`name: "shop" isolated: true`, "shop-db has no backup")

	s.do(`delete_vm { name: "shop-db" }`)
	wantNote(t, s.wantPlan(`name: "shop"`, "shop-web@2"), "shop-db has no backup")
}

func TestResourceGetsItsOwnBackupDespiteANewerNamesake(t *testing.T) {
	s := newScene(t)
	s.addVM("shop-db", withDisk)
	s.backUp("shop-db")
	s.do(`delete_vm { name: "shop-db" }`)
	s.do(`create_vm { name: "shop-db" stopped: true spec { %s } }`, withDisk) // in no project
	s.backUp("shop-db")
	s.do(`delete_vm { name: "shop-db" }`)

	s.wantPlan(`name: "shop"`, "shop-db@1")
}

func TestRestoreOnFewerHostsRecordsTheCopiesForLaterDeploys(t *testing.T) {
	s := newScene(t)
	s.addVM("shop-db", withDisk)
	s.backUp("shop-db").Vm.Spec.Copies = 3

	op := s.wantPlan(`name: "shop"`, "shop-db@1").vms[0].op
	deployRecord := op.Tags.Annotations[vmspec.RecordAnnotation]
	if op.Generation.Spec.Copies != 2 || !strings.Contains(deployRecord, `"deferredCopies":3`) {
		t.Errorf("the VM gets %d copies, and the record %s", op.Generation.Spec.Copies, deployRecord)
	}
}

func TestCheckFailsIfAVolumeLacksItsBackup(t *testing.T) {
	s := newScene(t)
	s.do(`create_volume { name: "files" spec { size_mib: 8 backup: "weekly" } }`)
	s.addVM("db", `boot { KERNEL } volumes { volume: "files" }`)
	s.backUp("db").Summary.Volumes = nil
	s.wantRefusal(`name: "db" isolated: true`, "files has no backup")
}

func TestPlanDoesNotGuessTheKind(t *testing.T) {
	s := newScene(t)
	s.do(`create_volume { name: "db" spec { size_mib: 8 } }`)
	s.addVM("db", withDisk+`volumes { volume: "db" }`)
	s.backUp("db")

	s.wantRefusal(`name: "db"`, "write vm/db or volume/db")
	s.wantPlan(`name: "db" kind: RESTORE_KIND_VOLUME`, "db@1")
	s.wantPlan(`name: "db/data" new_name: "files"`, "files@1")
	s.wantRefusal(`name: "db/data"`, "is an own disk")
}

func TestProjectHasTheResourcesOfItsTime(t *testing.T) {
	s := newScene(t)
	s.addVM("shop-db", withDisk)
	s.addVM("shop-old", withDisk)
	s.backUp("shop-old")
	s.backUp("shop-db")
	s.do(`delete_vm { name: "shop-old" }`)
	s.backUp("shop-db")
	s.addVM("shop-new", withDisk)

	wantNote(t, s.wantPlan(`name: "shop"`, "shop-db@3"), "shop-new is newer")
	s.wantPlan(`name: "shop" backup_ids: "00000002"`, "shop-db@2", "shop-old@1")
}

func TestDataGoWhereTheirVMsCanRun(t *testing.T) {
	s := newScene(t)
	const threeGiB = `memory_bytes: 0xC0000000 interfaces { network: "none" }`
	s.addVM("shop-a", withDisk+threeGiB)
	s.addVM("shop-b", withDisk+threeGiB)
	s.backUp("shop-a")
	s.backUp("shop-b")
	s.do(`delete_vm { name: "shop-a" }`)
	s.do(`delete_vm { name: "shop-b" }`)
	s.do(`create_volume { name: "ballast" host: "n2" spec { size_mib: 900 } }`)

	if p := s.wantPlan(`name: "shop"`, "shop-a@1", "shop-b@2"); p.vms[0].host == p.vms[1].host {
		t.Errorf("both VMs get %s, which can run only one", p.vms[0].host)
	}
}

func TestDataReturnEvenIfNoHostCanRunTheirVM(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk+`memory_bytes: 0x400000000`)
	s.backUp("db")
	s.do(`delete_vm { name: "db" }`)

	wantNote(t, s.wantPlan(`name: "db"`, "db@1"), "db will not start yet: ")
	s.wantRefusal(`name: "db" isolated: true`, "memory")
}

func TestDuplicateGetsNothingThatItsOriginalUses(t *testing.T) {
	s := newScene(t)
	s.do(`create_volume { name: "shop_files" spec { size_mib: 8 } }`)
	s.do(`put_secret { name: "password" encrypted: "new" }`)
	s.addVM("shop-db", withDisk+`service: "shop/db" volumes { volume: "shop_files" disk: "files" } secrets { secret: "password" }
		interfaces { mac: "02:00:00:00:00:07" aliases: "sql" ports { host_port: 8080 guest_port: 80 } }
		shares { tag: "srv" source: "/srv" } devices { kind: "gpu" } health { tcp { host: "127.0.0.1" port: 8080 } }`)
	s.backUp("shop-db")

	tests := []struct{ name, request, vm, volume, rest string }{
		{"a VM stays in its network", `name: "shop-db" new_name: "old"`, "old", "old-shop_files",
			`interfaces { network: "default" } secrets { secret: "password" }`},
		{"a project gets networks of its own", `name: "shop" new_name: "old"`, "old-db", "old-files",
			`interfaces { network: "old-default" aliases: ["db", "shop-db", "sql"] } secrets { secret: "password" } service: "old-db"`},
		{"isolation also has its own secrets", `name: "shop" isolated: true session: 7`, "verify7-shop-db", "verify7-shop_files",
			`interfaces { network: "verify7-default" aliases: ["db", "shop-db", "sql"] }
			secrets { secret: "verify7-password" path: "password" } backup: "off"`},
	}
	for _, test := range tests {
		p := s.wantPlan(test.request, test.vm+"@1", test.volume+"@1")
		vm := p.vms[0]
		common := fmt.Sprintf(`volumes { volume: %q disk: "files" } health { tcp { port: 80 } } `, test.volume)
		if want := parse(t, &blixardv1.VMSpec{}, withDisk+common+test.rest); !proto.Equal(vm.op.Generation.WrittenSpec, want) {
			t.Errorf("%s:\n got %v\nwant %v", test.name, vm.op.Generation.WrittenSpec, want)
		}
		if vm.starts != p.req.Isolated || len(vm.op.Tags.Annotations) > 0 {
			t.Errorf("%s: starts: %t, with the tags %v", test.name, vm.starts, vm.op.Tags)
		}
		if p.req.Isolated && !p.networks[0].Spec.Internal {
			t.Errorf("%s: the network has a way out", test.name)
		}
	}
}

func TestIsolationRefusesWhatReachesOutside(t *testing.T) {
	flake := func(config string) string {
		return `flake { store_path: "/nix/store/a-runner" config { hypervisor: HYPERVISOR_QEMU vcpus: 1 memory_bytes: 0x10000000 ` + config + ` } }`
	}
	for why, spec := range map[string]string{
		"a process of its host":       `process { argv: "/bin/true" }`,
		"are not known":               `flake { store_path: "/nix/store/a-runner" }`,
		"its own network interfaces":  flake(`has_interfaces: true`),
		"forwards ports":              flake(`ports { host_port: 8080 guest_port: 80 }`),
		"uses /srv/data on its host":  flake(`mounts {source: "/srv/data"}`),
		"uses /srv/a.img on its host": `nixos { disks { path: "/srv/a.img" } }`,
		"is not its own":              withDisk + `health { tcp { host: "192.0.2.1" port: 80 } }`,
	} {
		s := newScene(t)
		s.addVM("db", spec)
		s.backUp("db")
		s.wantRefusal(`name: "db" isolated: true`, why)
	}
}

func TestVolumeWithoutBackupIsNeverEmptiedInPlace(t *testing.T) {
	s := newScene(t)
	s.do(`create_volume { name: "cache" host: "n2" spec { size_mib: 8 backup: "off" } }`)
	s.addVM("db", withDisk+`volumes { volume: "cache" }`)
	s.backUp("db")
	if p := s.wantPlan(`name: "db"`, "db@1"); p.vms[0].host != "n2" {
		t.Errorf("the disk goes to %s, and the volume is on n2", p.vms[0].host)
	}

	empty := newScene(t)
	empty.backups = s.backups
	empty.wantRefusal(`name: "db"`, "blixard volume create cache --size 8")
	wantNote(t, empty.wantPlan(`name: "db" new_name: "old"`, "old@1"), "old-cache has no data in a backup")
}

func TestBackupOfAStrangerGetsNothingUnnoticed(t *testing.T) {
	s := newScene(t)
	s.do(`put_secret { name: "password" encrypted: "new" }`)
	s.addVM("db", withDisk+`secrets { secret: "password" } shares { tag: "srv" source: "/srv" }`)
	forged := s.backUp("db")
	forged.Summary.ClusterId = "theirs"
	forged.Vm.Spec.Shares = append(forged.Vm.Spec.Shares, &blixardv1.Share{Tag: "home", Source: "/home/admin", User: "1000"})
	s.do(`delete_vm { name: "db" }`)

	p := s.wantPlan(`name: "db" backup_ids: "00000001"`, "db@1")
	wantNote(t, p, "gets the secret password of this cluster")
	wantNote(t, p, "is from another cluster")
	wantNote(t, p, "does not get the share of /home/admin")
	if len(p.secrets) > 0 || len(p.vms[0].op.Generation.Spec.Shares) != 1 {
		t.Errorf("the restore stores the secrets %v, and the spec %v", p.secrets, p.vms[0].op.Generation.Spec)
	}
}

func TestBrokenManifestIsRefused(t *testing.T) {
	for words, damage := range map[string]func(*logv1.BackupManifest){
		"lacks a record":      func(m *logv1.BackupManifest) { m.Vm = nil },
		"lacks its disk data": func(m *logv1.BackupManifest) { m.Summary.Volumes = nil },
		"size_bytes":          func(m *logv1.BackupManifest) { m.Volumes[0].Spec = nil },
		"vcpus":               func(m *logv1.BackupManifest) { m.Vm.Spec.Vcpus = 9999 },
		"digest":              func(m *logv1.BackupManifest) { m.Images = []*logv1.ArtifactRecord{{Digest: "../../etc/passwd"}} },
	} {
		s := newScene(t)
		s.addVM("db", withDisk)
		damage(s.backUp("db"))
		s.wantRefusal(`name: "db"`, words)
	}
}

func TestNixosVMIsBuiltFromTheInputsOfItsBackup(t *testing.T) {
	s := newScene(t)
	s.addVM("db", `hypervisor: HYPERVISOR_QEMU nixos { disks { path: "a.img" size_bytes: 0x1000000 } }`)
	s.backUp("db").Vm.Runner = &logv1.Runner{StorePath: "/nix/store/old", Locked: "{the lock}"}
	if same := s.wantPlan(`name: "db"`, "db@1").vms[0].op.Generation; same.Runner.GetStorePath() != "/nix/store/old" {
		t.Errorf("in place, the VM gets %v", same)
	}

	p := s.wantPlan(`name: "db" new_name: "old"`, "old@1")
	if other := p.vms[0].op.Generation; other.Runner != nil || p.lockFiles[other.Pins.GetLock().GetDigest()] != "{the lock}" {
		t.Errorf("a duplicate gets %v", other)
	}
}

func TestNixosVMWithANewUIDStartsTheSystemOfItsBackup(t *testing.T) {
	const (
		tap   = `interfaces { tap {} }`
		share = `shares { tag: "data" source: "/srv/data" mount_point: "/data" }`
	)
	for name, c := range map[string]struct {
		spec, newName string
		needsBuild    bool
	}{
		"a deleted VM":                     {spec: tap + share},
		"a duplicate":                      {newName: "old"},
		"a duplicate needs its own tap":    {spec: tap, newName: "old", needsBuild: true},
		"a duplicate must not get a share": {spec: share, newName: "old", needsBuild: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.addVM("db", `hypervisor: HYPERVISOR_QEMU nixos {} `+c.spec)
			manifest := s.backUp("db")
			manifest.Vm.Runner = &logv1.Runner{StorePath: "/nix/store/old"}
			manifest.Summary.Systems = []*logv1.SavedSystem{{StorePath: "/nix/store/old"}}
			s.do(`delete_vm { name: "db" }`)

			p, err := s.tryPlan(fmt.Sprintf(`name: "db" new_name: %q`, c.newName))
			if err != nil {
				t.Fatal(err)
			}
			if vm := p.vms[0]; vm.startsSavedSystem() == c.needsBuild {
				t.Errorf("the VM gets the runner %v", vm.op.Generation.Runner)
			}
		})
	}
}

func TestDuplicateGetsNoShareOfAModule(t *testing.T) {
	s := newScene(t)
	s.addVM("db", `hypervisor: HYPERVISOR_QEMU nixos {} shares { tag: "data" source: "/srv/data" mount_point: "/data" }`)
	runner := &logv1.Runner{StorePath: "/nix/store/old", HostShares: []string{"/srv/data"}}
	s.backUp("db").Vm.Runner = runner
	s.wantPlan(`name: "db" new_name: "old"`, "old@1")

	runner.HostShares = append(runner.HostShares, "/srv/module")
	s.wantRefusal(`name: "db" new_name: "old"`, "it uses /srv/module on its host")
}

func TestVMKeepsItsPresentSchedule(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk+`backup: "hourly"`)
	manifest := s.backUp("db")
	manifest.Vm = proto.CloneOf(manifest.Vm)
	manifest.Vm.Spec.Backup = "weekly"

	for _, spec := range s.wantPlan(`name: "db"`, "db@1").vms[0].specs() {
		if spec.Backup != "hourly" {
			t.Errorf("the VM gets the schedule %q", spec.Backup)
		}
	}
}

func TestPodIsRestoredInPlaceAndAsDuplicate(t *testing.T) {
	s := newScene(t)
	s.do(`set_kernel { kernel { version: "6.1" KERNEL initrd { digest: %q size_bytes: 9 } } }`, kernelDigest)
	s.do(`add_container { digest: %q container { references: "app:latest" command: "/app" volumes: "/data" } }`, kernelDigest)
	const image = `image { reference: "app" size_bytes: 0x1000000 }`
	s.addVM("shop-pod", `pod {
		containers { name: "web" service: "shop/web" interfaces { ports { host_port: 80 guest_port: 80 } } `+image+`
			annotations { key: "blixard/container" value: "{}" } }
		containers { name: "cron" volumes_from: "web" network_of: "web" `+image+`
			shares { tag: "s" source: "/srv" mount_point: "/srv" } } }`)
	s.addVM("shop-proxy", withDisk+`start_after { name: "shop/web" }`)
	s.do(`power { name: "shop-pod" container: "cron" }`)
	s.backUp("shop-pod")
	s.backUp("shop-proxy")
	volume := s.state.VM("shop-pod").Spec.Volumes[0].Volume

	inPlace := s.wantPlan(`name: "shop-pod"`, "shop-pod@1", volume+"@1").vms[0].op
	if !logv1.Equal(inPlace.Generation.Spec, s.state.VM("shop-pod").Spec) || !inPlace.DesiredContainers[1].Stopped {
		t.Errorf("in place, the pod becomes %v", inPlace)
	}

	p, err := s.tryPlan(`name: "shop" new_name: "old"`)
	if err != nil {
		t.Fatal(err)
	}
	wantNote(t, p, "old-pod/cron does not get the share of /srv")
	duplicate := fmt.Sprint(p.vms[0].op.Generation)
	for _, ofOriginal := range []string{volume, "shop/web", "host_port", "/srv", `"default"`, vmspec.ContainerAnnotation} {
		if strings.Contains(duplicate, ofOriginal) {
			t.Errorf("the duplicate has %s: %s", ofOriginal, duplicate)
		}
	}
	if awaited := p.vms[1].op.Generation.Spec.StartAfter[0].Name; awaited != "old-pod/web" {
		t.Errorf("the duplicate of the proxy waits for %s", awaited)
	}
}

func TestDuplicatesStayInTheirProject(t *testing.T) {
	s := newScene(t)
	s.do(`project: "shop" create_volume { name: "orders" spec { size_mib: 16 } }`)
	s.addVM("shop-db", withDisk+`volumes { volume: "orders" }`)
	s.backUp("shop-db")

	beside := s.wantPlan(`name: "shop" new_name: "old"`, "old-db@1", "old-orders@1")
	disk := s.wantPlan(`name: "shop-db/data" new_name: "disk"`, "disk@1")
	for _, duplicate := range []vmspec.ProjectResource{beside.vms[0].op, beside.volumes[0].op, disk.volumes[0].op} {
		if duplicate.GetProject() != "shop" || vmspec.DeployedProject(duplicate) != "" {
			t.Errorf("want a resource of the project that no deploy manages, got %v", duplicate)
		}
	}
}

func TestRefusalNamesWhatALostHostWaitsFor(t *testing.T) {
	s := newScene(t)
	s.do(`create_volume { name: "files" host: "n2" spec { size_mib: 8 } }`)
	s.addVM("db", withDisk+`volumes { volume: "files" } interfaces { network: "none" }`)
	s.do(`power { name: "db" run: true }`)
	s.backUp("db")
	host := s.state.NodeByName("n2").Id

	s.do(`suspect { node_id: %d epoch: 1 suspect: true }`, host)
	s.wantRefusal(`name: "db"`, "blixard node remove n2 --lost")

	s.do(`remove_node { name: "n2" lost: true }`)
	s.wantRefusal(`name: "db"`, "blixard node confirm-off n2-lost")
	s.wantPlan(`name: "db" new_name: "old"`, "old@1", "old-files@1")

	s.do(`confirm_off { name: "n2-lost" }`)
	s.wantRefusal(`name: "db"`, "in a few seconds")

	s.do(`fence { node_id: %d epoch: 1 term: 1 off: true }`, host)
	s.wantPlan(`name: "db"`, "db@1", "files@1")
}

func TestVMKeepsItsPresentCopies(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk+`copies: 2`)
	saved := s.backUp("db").Vm
	saved.Spec.Copies = 1
	record.WrittenSpec(saved).Copies = 1

	for _, spec := range s.wantPlan(`name: "db"`, "db@1").vms[0].specs() {
		if spec.Copies != 2 {
			t.Errorf("the VM gets %d copies", spec.Copies)
		}
	}
}
