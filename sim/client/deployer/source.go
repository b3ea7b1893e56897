package deployer

import (
	"fmt"
	"math/rand/v2"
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
	// BrokenVersion fails all health checks. Lower versions work.
	BrokenVersion = 4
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
}

// DrawSource returns a random source, whose services work unless mayBreak is set.
func DrawSource(r *rand.Rand, mayBreak bool) Source {
	newest := BrokenVersion - 1
	if mayBreak {
		newest++
	}
	s := Source{Replicas: uint32(1 + r.IntN(3)), Web: r.IntN(newest + 1), DB: chance.Pick(r, 0, 0, 0, 1, newest), Nix: r.IntN(newest + 1)}
	s.Entangled, s.Update = r.IntN(3) == 0, rollout.UpdateConfig{StartFirst: r.IntN(4) == 0, NoRollback: r.IntN(8) == 0,
		Parallelism: chance.Pick[uint32](r, 0, 0, 1, 2), DelayMs: chance.Pick[int64](r, 0, 0, 2000), MonitorMs: chance.Pick[int64](r, 0, 0, 4000)}
	return s
}

// versionOf returns the version of a spec, which is stored as its priority.
func versionOf(spec *blixardv1.VMSpec) int { return int(spec.GetPriority()) }

func newSpec(version int) *blixardv1.VMSpec {
	second := durationpb.New(time.Second)
	return &blixardv1.VMSpec{
		Source:   &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: images[version%2], SizeBytes: 256 << 20}},
		Priority: int32(version), MemoryBytes: 128 << 20, StopGrace: second,
		Interfaces: []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: projectName}}},
		Health: &blixardv1.Health{Probe: &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"/check"}}},
			Interval: durationpb.New(3 * time.Second), Timeout: second},
	}
}

func (s Source) project() *rollout.Project {
	db := newSpec(s.DB)
	nix := newSpec(s.Nix)
	db.Volumes = []*blixardv1.VolumeMount{{Volume: projectName, MountPoint: "/data"}}
	db.Secrets = []*blixardv1.SecretMount{{Secret: projectName}}
	nix.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{From: &blixardv1.Flake_Ref{Ref: fmt.Sprint("github:me/forum/", s.Nix)},
		Config: &blixardv1.MicrovmConfig{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 1, MemoryBytes: nix.MemoryBytes,
			DiskBytes: 64 << 20, Volumes: []*blixardv1.MicrovmVolume{{Image: "a.img", SizeBytes: 64 << 20}}}}}
	nix.MemoryBytes = 0
	f := &rollout.Project{
		Name: projectName,
		Services: []*rollout.Service{{Name: DB, Spec: db}, {Name: Web, Spec: newSpec(s.Web), Replicas: &s.Replicas,
			Update: s.Update, DependsOn: []rollout.Dependency{{Service: DB, Condition: rollout.Healthy}}}},
		Networks: []rollout.Resource[*blixardv1.CreateNetworkRequest]{{Create: &blixardv1.CreateNetworkRequest{Name: projectName}}},
		Volumes: []rollout.Resource[*blixardv1.CreateVolumeRequest]{
			{Create: &blixardv1.CreateVolumeRequest{Name: projectName, Spec: &blixardv1.VolumeSpec{SizeBytes: 64 << 20}}}},
		Secrets: []rollout.Resource[*blixardv1.CreateSecretRequest]{
			{Create: &blixardv1.CreateSecretRequest{Name: projectName, Spec: &blixardv1.SecretSpec{Value: fmt.Append(nil, s.DB)}}}},
	}
	if web := f.Services[1]; s.Entangled {
		shared := &blixardv1.SecretMount{Secret: "shared"}
		db.Secrets = append(db.Secrets, shared)
		web.Spec.Secrets = []*blixardv1.SecretMount{shared}
		f.Secrets = append(f.Secrets, rollout.Resource[*blixardv1.CreateSecretRequest]{
			Create: &blixardv1.CreateSecretRequest{Name: shared.Secret, Spec: &blixardv1.SecretSpec{Value: fmt.Append(nil, "shared ", s.Nix%2)}}})
		web.Spec.Interfaces[0].Ports = []*blixardv1.PortForward{{HostPort: 9000, GuestPort: 80}, {HostPort: uint32(9001 + s.Web%2), GuestPort: 81}}
		web.DependsOn[0].Restart = true
		web.DependsOn = append(web.DependsOn, rollout.Dependency{Service: Nix, Condition: rollout.Started, Optional: true})
	}
	if s.Nix != 0 {
		f.Services = append(f.Services, &rollout.Service{Name: Nix, Spec: nix})
	}
	return f
}

// missingImages returns the operations that give a cluster the images of the project, and a kernel.
func missingImages(view *cluster.State) (ops []*client.Operation) {
	announce := func(name string) *blixardv1.ImageRef {
		file := client.File(name)
		for n := range view.Nodes {
			ops = append(ops, client.NewOperation(&logv1.AnnounceOp{Digest: file.Digest, Size: file.SizeBytes, NodeId: n.Id}))
			break
		}
		return file
	}
	for _, name := range images {
		if view.Image(name) == nil {
			add := &logv1.AddContainerOp{Digest: announce(name).Digest,
				Container: &logv1.ContainerConfig{References: []string{name}, Command: []string{"/app"}}}
			ops = append(ops, client.NewOperation(add))
		}
	}
	if len(view.Kernels()) == 0 {
		file := announce("kernel")
		ops = append(ops, client.NewOperation(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.1", Kernel: file, Initrd: file}}))
	}
	return ops
}

// ServiceOf returns the service of a VM of the project, or "".
func ServiceOf(vm *logv1.VM) string {
	if name := strings.TrimRight(vm.GetName(), "-1234"); name == Web || name == DB || name == Nix {
		return name
	}
	return ""
}

// IsOfProject reports whether a VM has a name of the project.
func IsOfProject(vm *logv1.VM) bool { return ServiceOf(vm) != "" }

// breakGuest makes a guest with the broken version unhealthy.
func breakGuest(w *world.World, g *world.Guest) {
	if vm := w.Newest.VMByUID(g.Dir.UID); ServiceOf(vm) != "" && vm.SpecGeneration == g.Dir.SpecGeneration && versionOf(vm.Spec) == BrokenVersion {
		g.Unhealthy = true
		g.Dir.Unhealthy = true
	}
}
