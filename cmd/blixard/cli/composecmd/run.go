package composecmd

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/mattn/go-shellwords"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// CommandFlags are the arguments and flags that exec and run share.
type CommandFlags struct {
	Words []string `arg:"" name:"service" passthrough:"partial" help:"The name of the service, the command and its arguments."`

	Detach      bool     `short:"d" help:"Run the command in the background."`
	Interactive bool     `short:"i" default:"true" help:"Send standard input to the program (default true)."`
	NoTTY       bool     `name:"no-tty" aliases:"no-TTY" short:"T" help:"Give the program no terminal (default: it gets one if this command has one)."`
	Env         []string `short:"e" sep:"none" placeholder:"NAME[=VALUE]" help:"Environment variable (default value: the one in your shell). Repeatable."`
	vm.ProgramFlags
}

func (*CommandFlags) RunsProgram() {}

// program returns the flags of the program, with Compose's default for the terminal.
func (f *CommandFlags) program(cli *cmdclient.Client) vm.ProgramFlags {
	flags := f.ProgramFlags
	hasTerminal := output.IsTerminal(cli.In) && output.IsTerminal(cli.Out)
	flags.TTY = new(hasTerminal && !f.NoTTY && !f.Detach)
	return flags
}

func (f *CommandFlags) execCommand(cli *cmdclient.Client) *vm.ExecCmd {
	return &vm.ExecCmd{Words: f.Words, Interactive: f.Interactive && !f.Detach, Detach: f.Detach, ProgramFlags: f.program(cli), EnvFlags: vm.EnvFlags{Env: f.Env}}
}

type execCmd struct {
	CommandFlags
	vm.IndexFlag
}

func (c *execCmd) Run(parent *Cmd, cli *cmdclient.Client) error {
	if err := parent.chooseVM(cli, &c.Words[0], c.IndexFlag); err != nil {
		return err
	}
	return c.execCommand(cli).Run(cli)
}

type runCmd struct {
	startsCluster
	CommandFlags
	StartFlags
	Rm           bool     `help:"Delete the VM when the command has ended."`
	Name         string   `placeholder:"NAME" help:"Name of the VM (default: PROJECT-SERVICE-run-RANDOM)."`
	Entrypoint   *string  `placeholder:"COMMAND" help:"Command that replaces the entry point."`
	Volume       []string `short:"v" sep:"none" placeholder:"SOURCE:/PATH[:ro]" help:"Also mount a volume, or a local file or directory. Repeatable."`
	Publish      []string `short:"p" xor:"ports" sep:"none" placeholder:"HOST:GUEST" help:"Port to publish. Repeatable."`
	ServicePorts bool     `short:"P" xor:"ports" help:"Publish the ports of the service."`
}

func (c *runCmd) Run(parent *Cmd, cli *cmdclient.Client, open cmdclient.Opener) error {
	cmd, options, err := c.prepare(parent, c.Words[:1])
	if err != nil {
		return err
	}
	options.NeedsVM = c.needsVM()
	prepared, err := cmd.PrepareOneOff(cli, options)
	if err != nil {
		return err
	}
	cli.RestartTimeout(cli.Flags.TimeLimit())

	d, err := c.draftVM(prepared.Plan, prepared.Service)
	if err != nil {
		return err
	}
	if container := prepared.Plan.OneOffContainer; container != "" {
		return c.runBeside(cli, container, d.Spec.GetImage())
	}
	if err := c.checkVolumesAreFree(cli, d.Spec); err != nil {
		return err
	}

	run := vm.RunCmd{Base: d, Name: d.Name, Detach: c.Detach, Interactive: c.Interactive, SigProxy: true}
	run.ProgramFlags = c.program(cli)
	run.OnHostLoss = "wait" // another host would run the command again
	run.Env = c.Env
	run.Volume = c.Volume
	run.Publish = c.Publish
	return run.Run(cli.Terminal, open)
}

// draftVM returns the one-off VM. It runs beside the service, so it has none of its names, addresses and ports.
func (c *runCmd) draftVM(plan *rollout.Plan, service *specfile.Service) (*draft.VM, error) {
	d := draft.New(cmp.Or(c.Name, fmt.Sprintf("%.50s-run-%08x", plan.Project.Name+"-"+c.Words[0], rand.Uint32())))
	d.Project = plan.Project.Name
	d.Annotations = plan.OneOffAnnotations(d.Name)
	d.Spec = plan.OneOff
	d.Spec.DeleteAfterEnd = c.Rm
	rollout.MakeOneOff(d.Spec)
	for _, nic := range d.Spec.Interfaces {
		if !c.ServicePorts {
			nic.Ports = nil
		}
	}
	return d, c.setCommand(d.Spec.GetImage(), service.CommandIsEntrypoint)
}

// setCommand applies the command and --entrypoint. See specfile.Service for commandIsEntrypoint.
func (c *runCmd) setCommand(image *blixardv1.ContainerImage, commandIsEntrypoint bool) error {
	command := c.Words[1:]
	if c.Entrypoint != nil {
		entrypoint, err := shellwords.Parse(*c.Entrypoint)
		if err != nil || len(entrypoint)+len(command) == 0 {
			return failure.Usagef("--entrypoint %q: want a command with matching quotes, or a command after the service", *c.Entrypoint)
		}
		image.Entrypoint = slices.Concat(entrypoint, command)
		image.Args = nil
		return nil
	}

	if len(command) > 0 && commandIsEntrypoint {
		image.Entrypoint = command
	} else if len(command) > 0 {
		image.Args = command
	}
	return nil
}

// checkVolumesAreFree returns an error if another VM keeps a spec from using one of its volumes.
func (c *runCmd) checkVolumesAreFree(cli *cmdclient.Client, spec *blixardv1.VMSpec) error {
	for _, mount := range spec.Volumes {
		volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: mount.Volume})
		if err != nil {
			return err
		}
		for _, user := range volume.Status.GetUsers() {
			if user.ReadOnly && mount.ReadOnly {
				continue
			}
			holder, err := cli.GetVM(user.Vm)
			if err != nil {
				return err
			}
			if !isAlive(holder) {
				continue
			}

			why := "it belongs to another service"
			if c.needsVM() {
				why = "--volume, --publish, --service-ports and --name need a new VM"
			}
			return volumeInUse(holder.Name, "the volume "+mount.Volume, why)
		}
	}
	return nil
}

// volumeInUse returns the error for a command that can run neither beside a VM nor in it. A stop of that VM would be an
// outage that no guide expects.
func volumeInUse(holderName, volume, why string) error {
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: fmt.Sprintf("the VM %s uses %s, which only one VM can write", holderName, volume),
		Why:  "the command can't run in that VM, because " + why,
		Next: fmt.Sprintf("run 'blixard vm stop %s', repeat the command with --no-deps, and run 'blixard vm start %[1]s'", holderName),
	}
}

// runBeside runs the command in a temporary container, with the image, the mounts and the network of a VM or of a container in a pod.
func (c *runCmd) runBeside(cli *cmdclient.Client, name string, wanted *blixardv1.ContainerImage) error {
	hasOwnCommand := len(c.Words) > 1 || c.Entrypoint != nil
	if !hasOwnCommand && !bootspec.IsContainerName(name) {
		return volumeInUse(name, "a volume of "+c.Words[0], "the same program runs there already")
	}
	image, err := cli.GetImage(wanted.Reference)
	if err != nil {
		return err
	}

	defaults := image.Spec.Container
	argv := slices.Concat(wanted.Entrypoint, wanted.Args)
	if len(argv) == 0 {
		argv = defaults.Command
	}
	if len(wanted.Entrypoint) == 0 {
		argv = slices.Concat(defaults.Entrypoint, argv)
	}

	var env []string
	for variable, value := range wanted.Env {
		env = append(env, variable+"="+value)
	}

	exec := c.execCommand(cli)
	exec.Words = slices.Concat([]string{name}, argv)
	exec.OneOff = true
	exec.Env = append(env, exec.Env...)
	exec.User = cmp.Or(exec.User, &wanted.User)
	exec.Workdir = cmp.Or(exec.Workdir, &wanted.WorkingDir)
	return exec.Run(cli)
}

// needsVM reports whether a flag adds something that a running VM can't get.
func (c *runCmd) needsVM() bool {
	publishes := len(c.Publish) > 0 || c.ServicePorts
	return publishes || len(c.Volume) > 0 || c.Name != ""
}
