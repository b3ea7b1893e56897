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
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/artifact"
)

// Driver starts microvm.nix runners.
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
	const usesDaemonUser = "hypervisors of NixOS VMs run as the user of the daemon"
	if os.Geteuid() != 0 {
		logger.Info(usesDaemonUser, "why", "the daemon is not root")
		return nil
	}

	account, err := user.Lookup("microvm")
	if err != nil {
		logger.Warn("hypervisors of NixOS VMs run as root: run 'useradd --system --gid kvm microvm', and restart the daemon", "why", err)
		return nil
	}
	group := account.Gid
	if kvm, err := user.LookupGroup("kvm"); err == nil {
		group = kvm.Gid
	}

	uid, uidErr := strconv.ParseUint(account.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(group, 10, 32)
	if err := errors.Join(uidErr, gidErr); err != nil {
		logger.Info(usesDaemonUser, "why", err)
		return nil
	}
	return &shim.User{UID: uint32(uid), GID: uint32(gid), Groups: groupsOf(account)}
}

// groupsOf returns the ids of all groups of an account, or nil if they can't be read.
func groupsOf(account *user.User) []uint32 {
	ids, err := account.GroupIds()
	if err != nil {
		return nil
	}

	var groups []uint32
	for _, id := range ids {
		if gid, err := strconv.ParseUint(id, 10, 32); err == nil {
			groups = append(groups, uint32(gid))
		}
	}
	return groups
}

// HypervisorOf returns a runner's hypervisor, or UNSPECIFIED if Blixard has no driver for it.
func HypervisorOf(runner string) blixardv1.Hypervisor {
	name, _ := nix.Hypervisor(runner)
	enumName := "HYPERVISOR_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
	return blixardv1.Hypervisor(blixardv1.Hypervisor_value[enumName])
}

// PrepareCommand returns the command that starts the microvm.nix runner of a NixOS VM.
func (d *Driver) PrepareCommand(ctx context.Context, b driver.Boot) (driver.Command, error) {
	// A runner's scripts fork, and without a PID namespace their children could survive the lease.
	if !d.HasPIDNamespaces && b.Assignment.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		return driver.Command{}, errors.New("this host can't create PID namespaces, so it can't end all processes of a NixOS VM; " +
			"the host starts the VM as soon as the cluster has recorded this")
	}

	// A recorded runner is not built again, so the checks of the build are repeated here. The user gets all
	// objections at once.
	runner := b.Assignment.Runner.StorePath
	shares, sharesErr := d.allowedShares(runner)
	err := errors.Join(
		cmp.Or(sharesErr, d.checkHostPaths(b.Assignment.Spec)),
		nix.CheckFlushes(runner),
		checkBridgeHelper(runner),
	)
	if err != nil {
		return driver.Command{}, err
	}

	if err := d.prepareWorkDir(ctx, b, runner, shares); err != nil {
		return driver.Command{}, err
	}
	command := d.newCommand(b, runner, shares)
	if err := d.addDevices(b, &command, runner); err != nil {
		return driver.Command{}, err
	}
	return command, nil
}

// prepareWorkDir creates the working directory, with the directories and the host key that the runner expects.
func (d *Driver) prepareWorkDir(ctx context.Context, b driver.Boot, runner string, shares []nix.Share) error {
	workDir := b.Dir.WorkDir()
	if err := os.MkdirAll(workDir, 0o700); err != nil {
		return fmt.Errorf("create the working directory: %w", err)
	}
	if err := d.createDirectories(b.Dir, shares, b.Assignment.Spec); err != nil {
		return err
	}
	if d.User != nil {
		if err := os.Chown(workDir, int(d.User.UID), int(d.User.GID)); err != nil {
			return fmt.Errorf("give the working directory to the user of the hypervisor: %w", err)
		}
	}

	if nix.NeedsHostKey(runner) {
		if err := d.writeHostKeyDisk(ctx, b.Dir, b.Instance.UID); err != nil {
			return err
		}
	}

	if err := linkWorkDir(b.Dir); err != nil {
		return fmt.Errorf("link the working directory: %w", err)
	}
	return nil
}

// newCommand returns the command that runs a runner as it was built.
func (d *Driver) newCommand(b driver.Boot, runner string, shares []nix.Share) driver.Command {
	// The daemon's environment, especially NOTIFY_SOCKET, must not be inherited.
	env := []string{
		runnerPath,
		"BLIXARD_NAME=" + b.Assignment.Name,
		"BLIXARD_UID=" + b.Instance.UID,
		fmt.Sprintf("BLIXARD_ATTEMPT=%d", b.Instance.Attempt),
	}
	needsTerminal := HypervisorOf(runner) == blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR

	return driver.Command{
		Argv:         []string{filepath.Join(runner, "bin", "microvm-run")},
		Env:          env,
		Dir:          b.Dir.WorkDir(),
		Output:       b.Dir.ConsoleLog(),
		PIDNamespace: d.HasPIDNamespaces,
		User:         d.userWithDevices(b.Assignment.Spec),
		Steps:        stepsOf(runner, shares, b.Servers),
		Stdin:        b.Dir.ConsoleInput(needsTerminal),
	}
}

// addDevices adds to a command what depends on this host: the agent, the interfaces, emulation, the disks with
// copies, and the monitor's socket. An error lists all parts that have failed.
func (d *Driver) addDevices(b driver.Boot, command *driver.Command, runner string) error {
	agentArgs, agentErr := d.attachAgent(b.Dir, runner)
	networkArgs, networkErr := interfaceArgs(b.Dir, runner, b.NICs)
	emulationArgs, emulationErr := d.emulationArgs(b.Dir, runner)
	modelArgs, modelErr := cpuArgs(runner, b.Assignment.Spec.GetCpuModel())
	copiesArgs, copiesErr := noteServedDisks(b)
	if err := errors.Join(agentErr, networkErr, emulationErr, modelErr, copiesErr); err != nil {
		return err
	}

	if err := adaptScript(command, b.Dir, runner, b.NICs); err != nil {
		return err
	}
	if err := d.enableMigration(b, command, runner); err != nil {
		return err
	}
	if !nix.TakesArgs(runner) {
		return nil
	}
	args := slices.Concat(agentArgs, networkArgs, emulationArgs, modelArgs, copiesArgs, []string{qmpArgs})
	command.Env = append(command.Env, nix.ArgsEnv+"="+strings.Join(args, " "))
	return nil
}

// stepsOf returns the programs of a runner that run before, beside and after its hypervisor. servers may be nil.
func stepsOf(runner string, shares []nix.Share, servers *shim.Steps) *shim.Steps {
	steps := servers
	if steps == nil {
		steps = new(shim.Steps)
	}

	for _, name := range []string{"tap-up", "macvtap-up"} {
		path := filepath.Join(runner, "bin", name)
		if exists, err := vfs.Exists(vfs.OS, path); exists || err != nil { // the shim reports a program that can't run
			steps.Before = append(steps.Before, []string{path})
		}
	}

	for _, program := range nix.ShareServers(runner) {
		steps.Sidecars = append(steps.Sidecars, []string{program})
	}
	for _, s := range shares {
		if s.Socket != "" {
			steps.Sockets = append(steps.Sockets, s.Socket)
		}
	}
	return steps
}

func checkBridgeHelper(runner string) error {
	if !nix.UsesBridgeHelper(runner) {
		return nil
	}

	exists, err := vfs.Exists(vfs.OS, nix.BridgeHelper)
	if !exists && err == nil {
		return errors.New(`an interface of the type "bridge" requires ` + nix.BridgeHelper + ", which only NixOS hosts have: use the type \"tap\"")
	}
	return err
}
