package microvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/runner/isolate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/artifact"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Driver runs microvm.nix runners. A Driver that only opens sessions needs no field except Log.
type Driver struct {
	Log       *slog.Logger
	ClusterID string
	Builder   Builder
	Store     *artifact.Store
	Allowed   isolate.AllowedPaths // for shares and volumes
	Agent     string               // the path of blixard-guest
	User      *shim.User           // the user of hypervisors, or nil for the daemon's user: see LookupUser
	// HostKey returns the private SSH host key of a VM.
	HostKey func(ctx context.Context, dir driver.Dir, uid string) ([]byte, error)

	HasKVM           func() bool
	HasPIDNamespaces bool
}

var (
	_ driver.Driver   = (*Driver)(nil)
	_ driver.Builder  = (*Driver)(nil)
	_ driver.Receiver = (*Driver)(nil)
)

// runnerPath is the PATH of a runner's scripts, for NixOS and other distributions.
const runnerPath = "PATH=/run/wrappers/bin:/run/current-system/sw/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// LookupUser returns the user that microvm.nix runs hypervisors as, or nil to use the daemon's
// user.
func LookupUser(logger *slog.Logger) *shim.User {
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

// PrepareCommand returns the command that starts the microvm.nix runner of a NixOS VM.
func (d *Driver) PrepareCommand(ctx context.Context, b driver.Boot) (driver.Command, error) {
	p := b.Dir
	a := b.Assignment
	i := b.Instance
	if !d.HasPIDNamespaces && a.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		// A runner's scripts fork, and their children could survive the lease.
		return driver.Command{}, errors.New("this host can't create PID namespaces, so it can't end all processes of a NixOS VM; " +
			"the host starts the VM as soon as the cluster has recorded this")
	}
	dir := p.WorkDir()
	runner := a.Runner.StorePath
	shares, err := d.allowedShares(runner) // a recorded runner is not built again
	if err := errors.Join(err, nix.CheckFlushes(runner), checkBridgeHelper(runner), checkCopiedShares(a.Spec, shares), os.MkdirAll(dir, 0o700)); err != nil {
		return driver.Command{}, err
	}
	if err := d.createDirectories(p, shares, a.Spec); err != nil {
		return driver.Command{}, err
	}
	if d.User != nil {
		if err := os.Chown(dir, int(d.User.UID), int(d.User.GID)); err != nil {
			return driver.Command{}, err
		}
	}
	if nix.NeedsHostKey(runner) {
		if err := d.writeHostKeyDisk(ctx, p, i.UID); err != nil {
			return driver.Command{}, err
		}
	}
	c := driver.Command{
		Argv: []string{filepath.Join(runner, "bin", "microvm-run")},
		// The daemon's environment, especially NOTIFY_SOCKET, must not be inherited.
		Env: []string{runnerPath, "BLIXARD_NAME=" + a.Name, "BLIXARD_UID=" + i.UID, fmt.Sprintf("BLIXARD_ATTEMPT=%d", i.Attempt)},
		Dir: dir, Output: p.ConsoleLog(), PIDNamespace: d.HasPIDNamespaces, User: d.userWithDevices(a.Spec), Steps: stepsOf(runner, shares, b.Servers),
		Stdin: p.ConsoleInput(hypervisorOf(runner) == blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR),
	}
	if err := linkWorkDir(p); err != nil {
		return driver.Command{}, err
	}
	agentArgs, agentErr := d.attachAgent(p, runner)
	networkArgs, networkErr := addInterfaces(&c, p, runner, b.NICs)
	emulationArgs, emulationErr := d.emulationArgs(p, runner)
	copiesArgs, copiesErr := noteServedDisks(b)
	if err := errors.Join(agentErr, networkErr, emulationErr, copiesErr); err != nil {
		return driver.Command{}, err
	}
	return c, d.addQMPSocket(b, &c, runner, slices.Concat(agentArgs, networkArgs, emulationArgs, copiesArgs)...)
}

// stepsOf returns the programs of a runner that run before, beside and after its hypervisor. servers may be nil.
func stepsOf(runner string, shares []nix.Share, servers *shim.Steps) *shim.Steps {
	steps := cmp.Or(servers, &shim.Steps{})
	if path := filepath.Join(runner, "bin", "microvm-shutdown"); hostfs.Exists(path) {
		steps.Stop = []string{path}
	}
	for _, name := range []string{"tap-up", "macvtap-up", "pci-setup"} {
		if path := filepath.Join(runner, "bin", name); hostfs.Exists(path) {
			steps.Before = append(steps.Before, []string{path})
		}
	}
	for _, program := range nix.ShareServers(runner) {
		steps.Beside = append(steps.Beside, []string{program})
	}
	for _, s := range shares {
		if s.Socket != "" {
			steps.Sockets = append(steps.Sockets, s.Socket)
		}
	}
	return steps
}

func checkBridgeHelper(runner string) error {
	if nix.UsesBridgeHelper(runner) && !hostfs.Exists(nix.BridgeHelper) {
		return errors.New(`an interface of the type "bridge" requires ` + nix.BridgeHelper + ", which only NixOS hosts have: use the type \"tap\"")
	}
	return nil
}

// linkWorkDir creates driver.WorkLink, and removes the links of an earlier start that lead through it.
func linkWorkDir(p driver.Dir) error {
	// The working directory may be a link to a volume, and driver.DialHypervisor follows no second link.
	dir, err := filepath.EvalSymlinks(p.WorkDir())
	if err != nil {
		return err
	}

	sockets := []string{driver.QMPSocket, driver.IncomingSocket, driver.DiskSocket, driver.AgentSocket}
	return errors.Join(
		hostfs.RemoveStale(p.Run, append(sockets, driver.VsockSocket, driver.WorkLink)...),
		hostfs.RemoveStale(p.WorkDir(), append(sockets, driver.OutgoingSocket)...),
		os.Symlink(dir, filepath.Join(p.Run, driver.WorkLink)))
}

// linkSocket gives a socket in the working directory a name in the run directory.
func linkSocket(p driver.Dir, socket, name string) error {
	return os.Symlink(filepath.Join(driver.WorkLink, socket), filepath.Join(p.Run, name))
}

// hasLink reports whether linkSocket has created a name, even if the socket does not exist yet.
func hasLink(run, name string) bool {
	_, err := os.Lstat(filepath.Join(run, name))
	return err == nil
}
