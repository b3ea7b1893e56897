package deployer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// The names of the services have a prefix for which client.IsExplored is true.
const (
	projectName = "forum"
	Web         = "app-web"
	DB          = "app-db"
	Nix         = "app-nix"
	Cache       = "app-cache"
	// BrokenVersion fails all health checks. Lower versions work.
	BrokenVersion = 4
)

const (
	pause    = blixardv1.FailureAction_FAILURE_ACTION_PAUSE
	rollBack = blixardv1.FailureAction_FAILURE_ACTION_ROLLBACK
)

var images = []string{"forum:0", "forum:1"}

// Source is a project with replicas of a web server, their database with a volume and a secret, and a flake with a disk.
type Source struct {
	// The versions of the services. With Nix 0, the project lacks that service.
	Web, DB, Nix int
	Replicas     uint32
	Update       rollout.UpdateConfig
	// Entangled gives the web server ports, a second secret that the database shares, and a dependency on the flake.
	// An update of the database then restarts the web server.
	Entangled bool
	Sharing   Sharing
	// Caches is the number of replicas of a service with the version Cache. Each has a volume of its own.
	Caches uint32
	Cache  int
	// Skipped is Nix or Cache for a deploy with --skip, or "".
	Skipped string
}

// DrawSource returns a random source, whose services work unless mayBreak is set.
func DrawSource(r *rand.Rand, mayBreak bool) Source {
	newest := BrokenVersion - 1
	if mayBreak {
		newest = BrokenVersion
	}

	return Source{
		Replicas:  uint32(1 + r.IntN(3)),
		Web:       r.IntN(newest + 1),
		DB:        chance.Pick(r, 0, 0, 0, 1, newest),
		Nix:       r.IntN(newest + 1),
		Entangled: r.IntN(2) == 0,
		Caches:    chance.Pick[uint32](r, 0, 1, 1, 2),
		Cache:     chance.Pick(r, 0, 0, 1, newest),
		Update: rollout.UpdateConfig{
			StartFirst:  r.IntN(4) == 0,
			OnFailure:   chance.Pick(r, pause, rollBack, rollBack, rollBack, 0, 0, 0, 0),
			Parallelism: chance.Pick[uint32](r, 0, 0, 1, 2),
			DelayMs:     chance.Pick[int64](r, 0, 0, 0, 8000),
			MonitorMs:   chance.Pick[int64](r, 0, 0, 0, 10_000),
		},
	}
}

// versionOf returns the version of a spec, which is stored as its priority.
func versionOf(spec *blixardv1.VMSpec) int { return int(spec.GetPriority()) }

func newSpec(version int) *blixardv1.VMSpec {
	second := durationpb.New(time.Second)
	image := &blixardv1.ContainerImage{Reference: images[version%2], SizeBytes: 256 * blixardv1.MiB}
	return &blixardv1.VMSpec{
		Source:      &blixardv1.VMSpec_Image{Image: image},
		Priority:    int32(version),
		MemoryBytes: 128 * blixardv1.MiB,
		StopGrace:   second,
		Interfaces:  []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: projectName}}},
		Health: &blixardv1.Health{
			Probe:    &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"/check"}}},
			Interval: durationpb.New(3 * time.Second),
			Timeout:  second,
		},
	}
}

// PreStartVersion is the version of the service Nix that has a microvm.preStart, and so gets no copies by default.
const PreStartVersion = 2

// newFlakeSpec returns the spec of a version of the service Nix.
func newFlakeSpec(version int) *blixardv1.VMSpec {
	const diskBytes = 64 * blixardv1.MiB

	spec := newSpec(version)
	spec.Source = &blixardv1.VMSpec_Flake{Flake: world.NewFlake(fmt.Sprint("forum/", version), &blixardv1.MicrovmConfig{
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_QEMU,
		Vcpus:       1,
		MemoryBytes: spec.MemoryBytes,
		DiskBytes:   diskBytes,
		Volumes:     []*blixardv1.MicrovmVolume{{Image: "a.img", SizeBytes: diskBytes}},
	})}
	spec.MemoryBytes = 0 // the flake declares it
	if hasStoreDisk := version == 3; !hasStoreDisk {
		world.AllowSwitches(spec.GetFlake(), "linux")
	}
	return spec
}

func (s Source) project() *rollout.Project {
	db := &rollout.Service{Name: DB, Spec: newSpec(s.DB)}
	db.Spec.Volumes = []*blixardv1.VolumeMount{{Volume: projectName, MountPoint: "/data"}}
	db.Spec.Secrets = []*blixardv1.SecretMount{{Secret: projectName}}

	web := &rollout.Service{
		Name:      Web,
		Spec:      newSpec(s.Web),
		Replicas:  &s.Replicas,
		Update:    s.Update,
		DependsOn: []rollout.Dependency{{Service: DB, Condition: rollout.Healthy}},
	}

	network := &blixardv1.CreateNetworkRequest{Name: projectName}
	volume := &blixardv1.CreateVolumeRequest{Name: projectName, Spec: &blixardv1.VolumeSpec{SizeBytes: 64 * blixardv1.MiB}}
	project := &rollout.Project{
		Name:     projectName,
		Services: []*rollout.Service{db, web},
		Networks: []rollout.Resource[*blixardv1.CreateNetworkRequest]{{Create: network}},
		Volumes:  []rollout.Resource[*blixardv1.CreateVolumeRequest]{{Create: volume}},
	}
	addSecret(project, projectName, fmt.Sprint(s.DB))

	if s.Entangled {
		s.entangle(project, db, web)
	}
	if s.Nix != 0 {
		nix := &rollout.Service{Name: Nix, Spec: newFlakeSpec(s.Nix), WithoutPreStart: s.Nix != PreStartVersion}
		if s.rollsBack(Nix) {
			nix.Update.OnFailure = rollBack
		}
		project.Services = append(project.Services, nix)
	}
	if s.Sharing != (Sharing{}) {
		s.addSharingServices(project)
	}
	if s.Caches > 0 {
		s.addCache(project)
	}

	if s.Skipped != "" {
		project.Skipped = []string{s.Skipped}
		project.Services = slices.DeleteFunc(project.Services, func(service *rollout.Service) bool { return service.Name == s.Skipped })
	}
	return project
}

// rollsBack reports whether a failed deploy returns a service to its earlier version. The database never asks for that.
func (s Source) rollsBack(service string) bool {
	mayAsk := service == Cache || service == Nix
	return service == Web || (mayAsk && s.Update.OnFailure == rollBack)
}

func (s Source) addCache(project *rollout.Project) {
	cache := &rollout.Service{Name: Cache, Spec: newSpec(s.Cache), Replicas: &s.Caches, Update: s.Update}
	cache.Spec.Volumes = []*blixardv1.VolumeMount{{Volume: Cache, MountPoint: "/cache"}}
	project.Services = append(project.Services, cache)

	volume := &blixardv1.CreateVolumeRequest{Name: Cache, Spec: &blixardv1.VolumeSpec{SizeBytes: 64 * blixardv1.MiB}}
	project.Volumes = append(project.Volumes, rollout.Resource[*blixardv1.CreateVolumeRequest]{Create: volume, PerReplica: true})
}

// wanted returns the version of a service, and its number of replicas.
func (s Source) wanted(service string) (version, replicas int) {
	switch service {
	case Web:
		return s.Web, int(s.Replicas)
	case Cache:
		return s.Cache, int(s.Caches)
	case Nix:
		return s.Nix, min(s.Nix, 1)
	}
	return s.DB, 1
}

// edited returns the source with the change of one service that another source has.
func (s Source) edited(r *rand.Rand, other Source) Source {
	s.Update = other.Update
	switch r.IntN(5) {
	case 0:
		s.DB = other.DB
	case 1:
		s.Nix = other.Nix
	case 2:
		s.Cache = other.Cache
		s.Caches = s.Caches%2 + 1
	default:
		s.Web = other.Web
		s.Replicas = other.Replicas
	}
	return s
}

// scaledAndBroken returns the source with more replicas, and with the broken version of one service. So the recovery of
// its deploy finds updated and added VMs, with and without data.
func (s Source) scaledAndBroken(r *rand.Rand) Source {
	s.Replicas = min(s.Replicas+1, 3)
	s.Caches = min(s.Caches+1, 2)
	s.Skipped = ""

	version := chance.Pick(r, &s.Web, &s.Nix, &s.Cache, &s.Cache)
	*version = BrokenVersion
	return s
}

// entangle adds what Source.Entangled describes.
func (s Source) entangle(project *rollout.Project, db, web *rollout.Service) {
	shared := &blixardv1.SecretMount{Secret: "shared"}
	addSecret(project, shared.Secret, fmt.Sprint("shared ", s.Nix%2))
	db.Spec.Secrets = append(db.Spec.Secrets, shared)
	web.Spec.Secrets = []*blixardv1.SecretMount{shared}

	web.Spec.Interfaces[0].Ports = []*blixardv1.PortForward{
		{HostPort: 9000, GuestPort: 80},
		{HostPort: uint32(9001 + s.Web%2), GuestPort: 81},
	}

	web.DependsOn[0].Restart = true // the database
	web.DependsOn = append(web.DependsOn, rollout.Dependency{Service: Nix, Condition: rollout.Started, Optional: true})
}

func addSecret(project *rollout.Project, name, value string) {
	create := &blixardv1.CreateSecretRequest{Name: name, Spec: &blixardv1.SecretSpec{Value: []byte(value)}}
	project.Secrets = append(project.Secrets, rollout.Resource[*blixardv1.CreateSecretRequest]{Create: create})
}

// missingImages returns the operations that give a cluster the images of the project, and a kernel.
func missingImages(view *cluster.State) (ops []*client.Operation) {
	announce := func(file *blixardv1.ImageRef) {
		for node := range view.Nodes {
			ops = append(ops, client.NewOperation(&logv1.AnnounceArtifactOp{Digest: file.Digest, Size: file.SizeBytes, NodeId: node.Id}))
			break // one node is enough
		}
	}

	for _, name := range images {
		if view.Image(name) != nil {
			continue
		}
		file := client.File(name)
		announce(file)
		config := &logv1.ContainerConfig{References: []string{name}, Command: []string{"/app"}}
		ops = append(ops, client.NewOperation(&logv1.AddContainerOp{Digest: file.Digest, Container: config}))
	}

	if len(view.Kernels()) == 0 {
		file := client.File("kernel")
		announce(file)
		kernel := &logv1.GuestKernel{Version: "6.1", Kernel: file, Initrd: file}
		ops = append(ops, client.NewOperation(&logv1.SetKernelOp{Kernel: kernel}))
	}
	return ops
}

// ServiceOf returns the service of a VM of the project, or "". Those of pods.go don't count.
func ServiceOf(vm *logv1.VM) string {
	const replicaSuffix = "-1234" // the characters of -1 to -4
	switch name := strings.TrimRight(vm.GetName(), replicaSuffix); name {
	case Web, DB, Nix, Cache:
		return name
	}
	return ""
}

// IsOfProject reports whether a VM has a name of the project.
func IsOfProject(vm *logv1.VM) bool { return ServiceOf(vm) != "" || hasSharingService(vm) }

// breakGuest makes a guest with the broken version unhealthy.
func breakGuest(w *world.World, g *world.Guest) {
	vm := w.Newest.VMByUID(g.Dir.UID)
	if !IsOfProject(vm) || vm.SpecGeneration != g.Dir.SpecGeneration {
		return
	}
	if versionOf(vm.Spec) == BrokenVersion {
		g.Unhealthy = true
		g.Dir.Unhealthy = true
	}
}
