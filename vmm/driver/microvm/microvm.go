package microvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/isolate"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/artifact"
)

// Driver runs a microvm.nix runner, with any hypervisor. The shim's steps replace the systemd
// units of microvm.nix's host module:
//
//	tap-up, macvtap-up, pci-setup    as root, if the runner has them
//	virtiofsd-run                    as root; the start waits for its sockets
//	microvm-run                      as the user microvm, in the working directory
//	microvm-shutdown                 on Stop, from the booted runner
//	tap-down, macvtap-down           after the exit: see releaseResources
//
// The working directory is machineFolder in the VM's state directory, and contains volumes with
// relative paths. A subdirectory is needed because the hypervisor's user owns it, and must not
// control the daemon's files.
type Driver struct {
	Log                      *slog.Logger
	ClusterID                string
	Store                    *artifact.Store
	Allowed                  isolate.AllowedPaths
	Agent                    string // the path of blixard-guest
	HostKey                  func(ctx context.Context, p driver.Dir, uid string) ([]byte, error)
	HasKVM, HasPIDNamespaces bool
	Builder                  Builder    // nil if the driver only monitors
	User                     *shim.User // nil for the daemon's user
}

// RunnerPath is the PATH of a runner's scripts, for NixOS and other distributions.
const RunnerPath = "PATH=/run/wrappers/bin:/run/current-system/sw/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// MicrovmUser returns the user that microvm.nix runs hypervisors as, or nil to use the daemon's
// user.
func MicrovmUser(logger *slog.Logger) *shim.User {
	log := func(why any) {
		logger.Info("hypervisors of NixOS VMs run as the user of the daemon", "why", why)
	}
	if os.Geteuid() != 0 {
		log("the daemon is not root")
		return nil
	}
	u, err := user.Lookup("microvm")
	if err != nil {
		logger.Warn("hypervisors of NixOS VMs run as root: run 'useradd --system --gid kvm microvm', and restart the daemon", "why", err)
		return nil
	}
	group := u.Gid
	if g, err := user.LookupGroup("kvm"); err == nil {
		group = g.Gid
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(group, 10, 32)
	if err := errors.Join(err1, err2); err != nil {
		log(err)
		return nil
	}
	found := &shim.User{UID: uint32(uid), GID: uint32(gid)}
	if ids, err := u.GroupIds(); err == nil {
		for _, id := range ids {
			if n, err := strconv.ParseUint(id, 10, 32); err == nil {
				found.Groups = append(found.Groups, uint32(n))
			}
		}
	}
	return found
}

func (n *Driver) RequiredArtifacts(a *logv1.Assignment) ([]*logv1.Artifact, error) {
	spec := a.GetSpec()
	for _, v := range spec.GetNixos().GetVolumes() {
		if p := v.GetData().GetPath(); filepath.IsAbs(p) && !n.Allowed.AllowsPath(p) {
			return nil, n.Allowed.ForbiddenPathError("the volume", p)
		}
	}
	for _, s := range spec.GetNixos().GetShares() {
		if !bootspec.SharesStore(s) && !n.Allowed.AllowsPath(s.Source) {
			return nil, n.Allowed.ForbiddenPathError("the share "+s.Tag, s.Source)
		}
	}
	for _, p := range spec.GetFlake().GetConfig().GetHostPaths() {
		if !n.Allowed.AllowsPath(p) {
			return nil, n.Allowed.ForbiddenPathError("a share or volume", p)
		}
	}
	all := bootspec.NixArtifacts(spec)
	if l := a.GetPins().GetLock(); l != nil && spec.GetNixos() != nil {
		all = append(all, l)
	}
	return all, nil
}

func (n *Driver) BuildVM(ctx context.Context, a *logv1.Assignment, log io.Writer) (*logv1.Runner, error) {
	open := func(digest string) (io.ReadCloser, error) { return n.Store.Open(ctx, digest) }
	pins := nixflake.Pins{
		Nixpkgs: a.Pins.GetNixpkgs(), FlakeParts: a.Pins.GetFlakeParts(), Microvm: a.Pins.GetMicrovm(), Modules: a.Pins.GetModules(),
	}
	if f := a.Spec.GetFlake(); f.GetClosure() != nil {
		return n.buildRunner(ctx, nix.Order{UID: a.Uid, Name: a.Name, Open: open, Closure: f.GetClosure().Digest, Want: &logv1.Runner{StorePath: f.StorePath}, Log: log})
	}
	if l := a.Pins.GetLock(); l != nil && a.Spec.GetNixos() != nil {
		f, err := open(l.Digest)
		if err != nil {
			return nil, err
		}
		text, err := io.ReadAll(f)
		f.Close()
		if err != nil {
			return nil, fmt.Errorf("read the pinned flake.lock: %w", err)
		}
		pins.Lock = string(text)
	}
	files, err := nixflake.Render(n.ClusterID, nixflake.VM{Name: a.Name, UID: a.Uid, Spec: a.Spec}, pins)
	if err != nil {
		return nil, err
	}
	return n.buildRunner(ctx, nix.Order{
		UID: a.Uid, Name: a.Name, Files: files, Open: open, Fresh: a.Fresh,
		Want: a.Runner, Addresses: a.RunnerAddresses, Log: log,
	})
}

func (n *Driver) buildRunner(ctx context.Context, o nix.Order) (*logv1.Runner, error) {
	runner, err := n.Builder.Build(ctx, o)
	if err != nil {
		return nil, err
	}
	return runner, n.checkShares(runner.StorePath)
}

// checkShares checks the shares of the built runner against AllowPaths, because a module or flake
// can add shares to the spec. The Nix store is always allowed.
func (n *Driver) checkShares(runner string) error {
	for _, tag := range shareTags(runner) {
		source, err := nix.Fact(runner, "virtiofs", tag, "source")
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if source != "" && source != filepath.Dir(runner) && filepath.IsAbs(source) && !n.Allowed.AllowsPath(source) {
			return n.Allowed.ForbiddenPathError("the share "+tag, source)
		}
	}
	return nil
}

func shareTags(runner string) (tags []string) {
	list, _ := os.ReadDir(filepath.Join(runner, "share", "microvm", "virtiofs"))
	for _, e := range list {
		tags = append(tags, e.Name())
	}
	return tags
}

func (n *Driver) PrepareCommand(ctx context.Context, b driver.Boot) (driver.Command, error) {
	p, a, i := b.Dir, b.Assignment, b.Instance
	if !n.HasPIDNamespaces && a.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		// A runner's scripts fork, and their children could survive the lease.
		return driver.Command{}, errors.New("this host can't create PID namespaces, so it can't end all processes of a NixOS VM; it starts the VM as soon as the cluster has recorded this")
	}
	dir, runner := driver.MachineDir(p), a.Runner.StorePath
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return driver.Command{}, err
	}
	if n.User != nil {
		if err := os.Chown(dir, int(n.User.UID), int(n.User.GID)); err != nil {
			return driver.Command{}, err
		}
	}
	if nix.NeedsHostKey(runner) {
		if err := n.writeHostKeyDisk(ctx, p, i.UID); err != nil {
			return driver.Command{}, err
		}
	}
	script := func(name string) []string {
		path := filepath.Join(runner, "bin", name)
		if _, err := os.Stat(path); err != nil {
			return nil
		}
		return []string{path}
	}
	steps := &shim.Steps{Stop: script("microvm-shutdown"), Input: filepath.Join(p.Run, inputPipe)}
	for _, name := range []string{"tap-up", "macvtap-up", "pci-setup"} {
		if argv := script(name); argv != nil {
			steps.Before = append(steps.Before, argv)
		}
	}
	if argv := script("virtiofsd-run"); argv != nil {
		steps.Beside = shim.Programs{argv}
		for _, tag := range shareTags(runner) {
			s, err := nix.Fact(runner, "virtiofs", tag, "socket")
			if err != nil {
				return driver.Command{}, err
			}
			steps.Sockets = append(steps.Sockets, s)
		}
	}
	c := driver.Command{
		Argv: []string{filepath.Join(runner, "bin", "microvm-run")},
		// The daemon's environment, especially NOTIFY_SOCKET, must not be inherited.
		Env: []string{RunnerPath, "BLIXARD_NAME=" + a.Name, "BLIXARD_UID=" + i.UID, fmt.Sprintf("BLIXARD_ATTEMPT=%d", i.Attempt)},
		Dir: dir, Output: p.ConsoleLog(), PIDNamespace: n.HasPIDNamespaces, User: n.User, Steps: steps,
	}
	agentArgs, agentErr := n.attachAgent(p, runner)
	portArgs, portErr := forwardPorts(a, runner)
	if err := errors.Join(agentErr, portErr, storage.RemoveStale(p.Run, inputPipe), unix.Mkfifo(steps.Input, 0o600)); err != nil {
		return driver.Command{}, err
	}
	return c, n.addQMPSocket(p, &c, runner, append(agentArgs, portArgs...)...)
}

// Builder is nix.Builder, or a fake of it.
type Builder interface {
	Build(context.Context, nix.Order) (*logv1.Runner, error)
	Hold(uid string, paths ...string) error
	Holding() map[string][]string
}
