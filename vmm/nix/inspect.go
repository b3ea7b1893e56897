package nix

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
)

// inspectRoot verifies, measures and syncs the store path that is rooted in dir, and adds it as a held path. On failure it
// removes dir. The caller must decrement the result's busy count.
func (b *Builder) inspectRoot(ctx context.Context, dir, path string) (_ *heldPath, err error) {
	defer func() {
		if err != nil {
			discardRoot(dir)
		}
	}()

	closure, err := b.listClosure(ctx, path)
	if err != nil {
		return nil, err
	}
	damaged, err := b.findDamaged(ctx, closure)
	if err != nil {
		return nil, err
	}
	if len(damaged) > 0 {
		discardRoot(dir) // it would prevent the removal
		return nil, b.removeDamaged(ctx, damaged)
	}

	found := &heldPath{Path: path, dir: dir}
	if hypervisor, err := checkRunner(path); err == nil {
		found.Hypervisor = hypervisor
		found.Packages, err = packagesOf(closure)
		if err != nil {
			return nil, err
		}
		found.ClosureBytes, err = b.store("the size of "+path, nil).Size(ctx, closure)
		if err != nil {
			return nil, err
		}
	}

	if err := durable.WriteFile(filepath.Join(dir, closureFile), []byte(strings.Join(closure, "\n")), 0o600); err != nil {
		return nil, fmt.Errorf("record the closure of %s: %w", path, wrapDiskFull(err))
	}

	// Nix does not sync the files of a new path, nor the links of a root.
	if err := syncFileSystems(filepath.Dir(path), filepath.Join(b.stateDir(), "db"), b.stateDir(), dir); err != nil {
		return nil, fmt.Errorf("sync the Nix store: %w", wrapDiskFull(err))
	}
	return b.addHeldPath(found)
}

// checkIsRunner returns ErrShape unless a held path is a runner.
func (r *heldPath) checkIsRunner() error {
	if r.Hypervisor != "" {
		return nil
	}
	_, err := checkRunner(r.Path)
	return cmp.Or(err, ErrShape)
}

// checkRunner checks that a store path is a supported microvm.nix runner, and returns its
// hypervisor.
func checkRunner(path string) (hypervisor string, err error) {
	if !isProgram(filepath.Join(path, "bin", "microvm-run")) {
		return "", fmt.Errorf("%w: %s has no program bin/microvm-run; the attribute of the VM must be a declaredRunner of microvm.nix",
			ErrShape, path)
	}

	name, err := Hypervisor(path)
	if err != nil {
		return "", fmt.Errorf("%w: can't find its hypervisor: %w", ErrShape, err)
	}
	if _, ok := hypervisors[name]; !ok {
		return "", fmt.Errorf("%w for this host: it is for %.40q, and Blixard supports cloud-hypervisor, firecracker and qemu",
			ErrShape, name)
	}
	return name, checkScripts(path)
}

func isProgram(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	return info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// hypervisors has the supported hypervisors, by their names in microvm.nix.
var hypervisors = map[string]blixardv1.Hypervisor{
	"qemu":             blixardv1.Hypervisor_HYPERVISOR_QEMU,
	"cloud-hypervisor": blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
	"firecracker":      blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER,
}

// maxPackages limits the bytes of a list of packages, which is replicated with its VM.
const maxPackages = 64 << 10

// packagesOf returns Runner.packages for a closure.
func packagesOf(closure []string) (string, error) {
	list, err := nixflake.InstalledPackages(closure)
	if err != nil {
		return "", err
	}

	packages := strings.Join(list, "\n")
	if len(packages) > maxPackages {
		lastLineEnd := strings.LastIndexByte(packages[:maxPackages], '\n')
		packages = packages[:max(lastLineEnd, 0)]
	}
	return packages, nil
}
