package client

import (
	"fmt"
	"path"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Importers run flakes with shares, turn the shares into disks, and try each way back to them. Their VMs count as those
// of tenants. Two VMs have the same share, so that one can meet the import of the other.

// importerPaths has the shares of each VM.
var importerPaths = [][]string{{"/srv/own/a", "/srv/own/b"}, {"/srv/own/b"}, {"/srv/own/c", "/srv/own/d"}}

// innerSharesOf returns the shares inside of another, which an import of that one includes.
func innerSharesOf(source string) []*blixardv1.MicrovmMount {
	if source != "/srv/own/d" {
		return nil
	}
	const nested = blixardv1.ImportObstacle_IMPORT_OBSTACLE_NESTED
	return []*blixardv1.MicrovmMount{{Source: source + "/keys", Kind: blixardv1.MountKind_MOUNT_KIND_9P, MountPoint: "/keys", Obstacle: nested}}
}

// FlakeWithImports returns a version of a flake with some shares, of which disks have replaced the imported ones. Each
// element of imports needs only its path and its image.
func FlakeWithImports(version int, shares []string, imports ...*blixardv1.ImportedPath) *blixardv1.VMSpec {
	const size = 256 * blixardv1.MiB
	config := &blixardv1.MicrovmConfig{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 1, MemoryBytes: 128 * blixardv1.MiB, HasInterfaces: true}
	name := fmt.Sprint("shares", version)

	var sized []*blixardv1.ImportedPath
	for _, source := range shares {
		mount := &blixardv1.MicrovmMount{Source: source, Kind: blixardv1.MountKind_MOUNT_KIND_9P, MountPoint: "/" + path.Base(source)}
		name += source

		i := slices.IndexFunc(imports, func(imported *blixardv1.ImportedPath) bool { return imported.Path == source })
		if i < 0 {
			config.Mounts = append(append(config.Mounts, mount), innerSharesOf(source)...)
			continue
		}
		name += "/" + imports[i].Image
		sized = append(sized, &blixardv1.ImportedPath{Path: source, Image: imports[i].Image, SizeBytes: size})
		volume := &blixardv1.MicrovmVolume{Image: imports[i].Image, SizeBytes: size, Origin: mount, InnerShares: innerSharesOf(source)}
		config.Volumes = append(config.Volumes, volume)
		config.DiskBytes += size
	}

	flake := world.NewFlake(name, config)
	flake.Imports = sized
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}, StopGrace: blixardv1.Milliseconds(2000)}
}

// useImports begins the next operation of an importer.
func (c *client) useImports() { c.beginCommand(commandOf(c.drawImporterOp())) }

func (c *client) drawImporterOp() proto.Message {
	r := c.choice
	number := r.IntN(len(importerPaths))
	name := fmt.Sprint(tenantPrefix, "import-", number)
	shares := importerPaths[number]
	var reused []string
	if r.IntN(3) == 0 {
		reused = bootspec.MountSources(FlakeWithImports(0, shares).GetFlake().Config)
	}

	vm := c.w.Newest.VMs[name]
	if vm == nil {
		return c.drawImporterVM(name, shares, reused)
	}
	update := &logv1.UpdateVMOp{Name: name, Restart: r.IntN(4) > 0}
	imports := vm.Spec.GetFlake().GetImports()

	switch draw := r.IntN(20); {
	case !vm.Run && draw < 12:
		return &logv1.PowerOp{Name: name, Run: true, NewDisks: c.missingDisks(vm)}
	case draw < 1, vm.Original != "" && draw < 4: // only then can its old service be unblocked
		return &logv1.DeleteVMOp{Name: name}
	case draw < 2:
		return &logv1.PowerOp{Name: name}
	case draw < 4:
		return &logv1.PowerOp{Name: name, Run: true, Restart: true}
	case draw < 5:
		return &logv1.MigrateVMOp{Name: name, Offline: true}
	case draw < 8:
		return &logv1.RollbackVMOp{Name: name, Restart: update.Restart, ReuseOriginals: reused}
	case draw < 10: // a client that has forgotten the imports, or returns to the shares
		update.Spec = FlakeWithImports(r.IntN(2), shares)
		update.ReuseOriginals = reused
	case draw < 12:
		update.Spec = FlakeWithImports(r.IntN(2), shares, imports...)
		if len(bootspec.Imports(update.Spec)) == len(shares) {
			update.Spec.Copies = chance.Pick[uint32](r, 1, 2)
		}
	case draw < 16:
		update.Spec = FlakeWithImports(0, shares, append(slices.Clone(imports), c.drawImports(shares)...)...)
	case draw < 17:
		update.Spec, update.ReuseOriginals = c.drawTidiedFlake(shares, imports)
	default: // a build and a copy need some time
		return &logv1.PowerOp{Name: name, Run: true, NewDisks: c.missingDisks(vm)}
	}
	return update
}

// drawTidiedFlake draws a flake with another source or a volume in place of its first share, and sometimes the permission for that.
func (c *client) drawTidiedFlake(shares []string, imports []*blixardv1.ImportedPath) (spec *blixardv1.VMSpec, reused []string) {
	const (
		versionWithVolume = 2
		size              = 64 * blixardv1.MiB
	)

	successor := "/srv/own/moved/" + path.Base(shares[0])
	spec = FlakeWithImports(0, append([]string{successor}, shares[1:]...), imports...)
	if c.choice.IntN(2) == 0 {
		successor = "tidied.img"
		spec = FlakeWithImports(versionWithVolume, shares[1:], imports...)
		config := spec.GetFlake().Config
		config.Volumes = append(config.Volumes, &blixardv1.MicrovmVolume{Image: successor, SizeBytes: size})
		config.DiskBytes += size
	}
	spec.GetFlake().Imports = imports

	if c.choice.IntN(3) == 0 {
		reused = []string{successor}
	}
	return spec, reused
}

// drawImporterVM draws the creation of a VM. Without a take-over, its imports must be refused.
func (c *client) drawImporterVM(name string, shares, reused []string) proto.Message {
	r := c.choice
	op := &logv1.CreateVMOp{Name: name, Spec: FlakeWithImports(0, shares), ReuseOriginals: reused}

	// A name that was taken over is mostly taken over again, which races with the lifting of its block.
	service := bootspec.OriginalService(name)
	wasTakenOver := slices.ContainsFunc(c.w.OldServices, func(old *world.OldService) bool { return old.Name == service })
	if r.IntN(3) > 0 && (!wasTakenOver || r.IntN(4) == 0) {
		return op
	}

	op.Spec = FlakeWithImports(0, shares, c.drawImports(shares)...)
	if r.IntN(6) > 0 {
		op.TakeOver = &logv1.TakeOver{Node: chance.Pick(r, c.w.Machines...).NodeName}
	}
	if reused != nil {
		op.ReuseOriginals = append(slices.Clone(reused), bootspec.MicrovmStateDir+"/"+name)
	}
	return op
}

// drawImports draws imports for some of the shares. Their disks often have the names of an earlier attempt.
func (c *client) drawImports(shares []string) (imports []*blixardv1.ImportedPath) {
	for _, source := range shares {
		if c.choice.IntN(4) > 0 {
			image := fmt.Sprintf("%s-%d.img", path.Base(source), c.choice.IntN(2))
			imports = append(imports, &blixardv1.ImportedPath{Path: source, Image: image})
		}
	}
	return imports
}
