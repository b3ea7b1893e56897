package executor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// A share of an image VM is a host directory that virtiofsd serves to the hypervisor over a
// vhost-user socket:
//
//	init ─┬─ virtiofsd      one per share; as root, or in a user namespace as the user of the share or the daemon
//	      └─ QEMU           as the VM's user; shares its memory with virtiofsd
//
// Both run under one shim, in one PID namespace and cgroup, and end together. A guest would hang
// without its virtiofsd, so that exit ends the VM, and the restart policy applies. `blixard-shim
// -share` restricts the files that virtiofsd can see.

// virtiofsd builds the virtiofsd commands for shares.
type virtiofsd struct {
	allowed isolate.AllowedPaths
	program string
	rust    bool // the newer virtiofsd, which has other options
	grants  isolate.Grants
}

// virtiofsdPaths are the locations of virtiofsd in common distributions.
var virtiofsdPaths = []string{"virtiofsd", "/usr/libexec/virtiofsd", "/usr/lib/qemu/virtiofsd", "/usr/lib/virtiofsd"}

// findVirtiofsd locates virtiofsd, or returns why this host cannot share directories with image VMs.
func (h *Host) findVirtiofsd(timeout time.Duration) (*virtiofsd, error) {
	if os.Geteuid() == 0 && !h.hasPIDNamespaces {
		return nil, errors.New("the daemon can't create PID namespaces, which virtiofsd requires")
	}

	program, err := h.locateVirtiofsd()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()
	if os.Geteuid() != 0 {
		if err := shimproc.CheckUserNamespace(); err != nil {
			return nil, fmt.Errorf("virtiofsd requires root, or a user namespace with mounts: %w", err)
		}
	}
	output, err := shimproc.WithShareFilter(func() (string, error) {
		return driver.RunTest(ctx, exec.CommandContext(ctx, program, "--version"))
	})
	if err != nil {
		return nil, fmt.Errorf("%s --version: %w", program, err)
	}

	h.cfg.Log.Info("this host can share directories with VMs of images", "program", program, "version", driver.ParseVersion(output))
	isFromQEMU := strings.HasPrefix(output, "virtiofsd version")
	return &virtiofsd{allowed: h.cfg.AllowPaths, program: program, rust: !isFromQEMU, grants: h.ShareGrants()}, nil
}

// locateVirtiofsd returns the absolute path of the configured virtiofsd, or of the first one in virtiofsdPaths.
func (h *Host) locateVirtiofsd() (string, error) {
	candidates := virtiofsdPaths
	if h.cfg.Virtiofsd != "" {
		candidates = []string{h.cfg.Virtiofsd}
	}

	for _, candidate := range candidates {
		found, err := exec.LookPath(candidate)
		if err != nil {
			continue
		}
		if program, err := filepath.Abs(found); err == nil {
			return program, nil
		}
	}
	return "", fmt.Errorf("%s is missing: install virtiofsd", strings.Join(candidates, ", "))
}

// checkPaths rejects shares outside AllowPaths, without resolving symlinks.
func (s *virtiofsd) checkPaths(shares []*blixardv1.Share) error {
	for _, share := range shares {
		// The share of a user needs a grant instead, which prepareShare checks.
		if share.User != "" || bootspec.SharesStore(share) {
			continue
		}
		if !s.allowed.Allows(share.Source) {
			return s.allowed.Refusal("the share "+share.Tag, share.Source)
		}
	}
	return nil
}

// prepareShares creates a mount point for each share in the VM's run directory, and returns the
// shares with their commands.
func (s *virtiofsd) prepareShares(dir driver.Dir, shares []*blixardv1.Share) ([]driver.Share, error) {
	if len(shares) == 0 {
		return nil, nil
	}
	if s.program == "" {
		return nil, errors.New("this host can't share directories with VMs: 'blixard node get' shows the reason")
	}

	var prepared []driver.Share
	for i, share := range shares {
		mount := shimproc.ShareMount{
			Socket:   filepath.Join(dir.Run, fmt.Sprintf("fs%d", i)),
			ReadOnly: share.ReadOnly,
			Client:   dir.User,
		}
		argv, err := s.prepareShare(share, &mount)
		if err != nil {
			return nil, err
		}
		prepared = append(prepared, driver.Share{Tag: share.Tag, Socket: mount.Socket, Step: mount.Step(argv...)})
	}
	return prepared, nil
}

// prepareShare sets the source, the mount point and the owner of a share's mount, and returns the command of its virtiofsd.
func (s *virtiofsd) prepareShare(share *blixardv1.Share, mount *shimproc.ShareMount) (argv []string, err error) {
	// The share of a user is served as that user.
	if share.User != "" {
		mount.Owner, err = s.grants.Owner(share)
		if err != nil {
			return nil, err
		}
		mount.Source = share.Source
		mount.At = filepath.Join(shimproc.UserShareDir, abi.ContentName)
		return append(s.argv(shimproc.UserShareDir), s.withoutCapabilities()...), nil
	}

	// Other shares are served as the user of the daemon.
	mount.Source, err = s.resolveSource(share)
	if err != nil {
		return nil, err
	}
	if os.Geteuid() != 0 {
		mount.Owner = &shim.User{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
		mount.At = shimproc.UserShareDir
		return s.argv(mount.At), nil
	}

	mount.At = mount.Socket + ".d"
	if err := os.MkdirAll(mount.At, 0o700); err != nil {
		return nil, err
	}
	return append(s.argv(mount.At), s.withoutCapabilities()...), nil
}

// ShareGrants returns the paths that users of this machine have shared. The records are on this host, so other nodes can't add one.
func (h *Host) ShareGrants() isolate.Grants {
	return isolate.Grants(filepath.Join(h.paths.state, "share-grants"))
}

// WhyNoShares returns why this host can't share directories with VMs of images, or nil.
func (h *Host) WhyNoShares() error { return h.testedTools().sharesErr }

// withoutCapabilities returns the options that keep root's virtiofsd from creating devices, and from changing a
// set-user-ID program without the loss of that bit.
func (s *virtiofsd) withoutCapabilities() []string {
	const change = "modcaps=-mknod:-fsetid:-setfcap"
	if s.rust {
		return []string{"--" + change}
	}
	return []string{"-o", change}
}

// resolveSource resolves the symlinks in a share's path, and checks the result against AllowPaths.
// The later mount follows no symlinks, so a race cannot redirect it.
func (s *virtiofsd) resolveSource(share *blixardv1.Share) (string, error) {
	source, err := filepath.EvalSymlinks(share.Source)
	if err != nil {
		return "", fmt.Errorf("the share %s: %w: create the directory on this host, or use another", share.Tag, err)
	}

	var resolved isolate.AllowedPaths
	for _, allowed := range s.allowed {
		if path, err := filepath.EvalSymlinks(allowed); err == nil {
			resolved = append(resolved, path)
		}
	}
	if !bootspec.SharesStore(share) && !resolved.Allows(source) {
		return "", resolved.Refusal("the share "+share.Tag, source)
	}

	if info, err := os.Stat(source); err != nil || !info.IsDir() {
		return "", errors.Join(fmt.Errorf("the share %s: %s is not a directory", share.Tag, source), err)
	}
	return source, nil
}

// argv returns the command that serves a directory on descriptor 3.
func (s *virtiofsd) argv(dir string) []string {
	if s.rust {
		return []string{s.program, "--shared-dir", dir, "--fd=3", "--log-level", "error"}
	}
	return []string{s.program, "-f", "--fd=3", "-o", "source=" + dir + ",log_level=err"}
}
