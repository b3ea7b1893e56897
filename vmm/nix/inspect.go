package nix

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// inspectRoot checks and measures the store path that is rooted in dir, and adds it as a runner. On failure it removes
// dir. known is what another host has reported of the path, or nil.
func (b *Builder) inspectRoot(ctx context.Context, l *log, dir, path string, known *logv1.Runner) (_ *runner, err error) {
	defer func() {
		if err != nil {
			discardRoot(dir)
		}
	}()

	hypervisor, err := checkRunner(path)
	if err != nil {
		return nil, err
	}

	found := &runner{
		Path:         path,
		Hypervisor:   hypervisor,
		ClosureBytes: known.GetClosureBytes(),
		Packages:     known.GetPackages(),
		dir:          dir,
	}
	if found.ClosureBytes == 0 {
		found.ClosureBytes, found.Packages, err = b.measureClosure(ctx, l, path)
		if err != nil {
			return nil, err
		}
	}
	return b.addRunner(found)
}

// checkRunner checks that a store path is a supported microvm.nix runner, and returns its
// hypervisor.
func checkRunner(path string) (hypervisor string, err error) {
	if !isProgram(filepath.Join(path, "bin", "microvm-run")) {
		return "", fmt.Errorf("%w: %s has no program bin/microvm-run; the attribute of the VM must be a declaredRunner of microvm.nix",
			ErrShape, path)
	}

	name, err := Fact(path, "hypervisor")
	if err != nil {
		return "", fmt.Errorf("%w: can't find its hypervisor: %w", ErrShape, err)
	}
	if _, ok := hypervisors[name]; !ok {
		return "", fmt.Errorf("%w for this host: it is for %.40q, and Blixard supports cloud-hypervisor, firecracker and qemu",
			ErrShape, name)
	}
	return name, nil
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

// measureClosure returns the size of a path with its dependencies in bytes, and Runner.packages.
func (b *Builder) measureClosure(ctx context.Context, l *log, path string) (size uint64, packages string, err error) {
	out, err := b.commandOutput(ctx, command{
		what:    "the size of " + path,
		program: b.tools.nix,
		args:    []string{"path-info", "--extra-experimental-features", "nix-command", "--recursive", "--size", path},
		log:     l,
	})
	if err != nil {
		return 0, "", err
	}

	// Each line is "PATH BYTES".
	var paths []string
	for words := range slices.Chunk(strings.Fields(out), 2) {
		pathSize, err := strconv.ParseUint(words[len(words)-1], 10, 64)
		if err != nil || !isStorePath(words[0]) {
			return 0, "", fmt.Errorf("the size of %s: nix path-info prints %.120q", path, words)
		}
		size += pathSize
		paths = append(paths, words[0])
	}

	packages = strings.Join(nixflake.Packages(paths), "\n")
	if len(packages) > maxPackages {
		lastLineEnd := strings.LastIndexByte(packages[:maxPackages], '\n')
		packages = packages[:lastLineEnd]
	}
	return size, packages, nil
}
