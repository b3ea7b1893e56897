package vm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// SourceFlags select the system that a VM runs, in 'vm create' and 'vm update'. The source of run is its argument.
type SourceFlags struct {
	Image        string   `placeholder:"NAME" help:"Container image, such as nginx:1.29. Arguments after -- replace its command." predictor:"image"`
	Flake        string   `placeholder:"REF[#ATTR]" help:"${spec_flake_help}"`
	MoveTap      []string `sep:"none" placeholder:"TAP=NETWORK[,ADDRESS]" help:"With --flake: replace this tap by a network of the cluster. Repeatable."`
	Prebuild     *uint32  `placeholder:"N" help:"Number of additional hosts that keep the Nix build ready (default 1)."`
	BackupSystem *bool    `negatable:"" help:"Include the system that Nix has built in the backups (default true)."`
	BootFlags
	Process bool `help:"Run the program after -- without isolation instead of a VM."`
}

// BootFlags describe a VM that boots a kernel of the user.
type BootFlags struct {
	Kernel  string   `placeholder:"WHAT" help:"Kernel: a file, sha256:DIGEST or an image name." predictor:"image"`
	Initrd  string   `placeholder:"WHAT" help:"Initial ramdisk: a file, sha256:DIGEST or an image name." predictor:"image"`
	Cmdline *string  `placeholder:"TEXT" help:"Additional kernel arguments."`
	Disk    []string `sep:"none" placeholder:"name=N,size=SIZE" help:"Disk of the VM: name=N[,source=IMAGE][,size=SIZE][,ro]. Repeatable."`
}

// applySource sets or changes the source of a draft. argv has the arguments after --.
func (f *SourceFlags) applySource(d *draft.VM, argv []string) error {
	sources := f.givenSources()
	if len(sources) > 1 {
		return failure.Usagef("%s cannot be combined with %s", sources[0], sources[1])
	}
	takesArguments := f.Image != "" || f.Process
	if len(argv) > 0 && !takesArguments {
		return &failure.Failure{Code: failure.ExitUsage, What: "unexpected argument " + argv[0], Next: adviseOnProgram(d.Spec)}
	}

	if len(f.MoveTap) > 0 && f.Flake == "" {
		return failure.Usagef("--move-tap requires --flake, because the VM needs another runner")
	}
	if err := d.MoveTaps(f.MoveTap); err != nil {
		return err
	}

	draft.SetIfGiven(&d.Spec.Prebuild, f.Prebuild)
	d.Spec.BackupSystem = cmp.Or(f.BackupSystem, d.Spec.BackupSystem)

	switch {
	case f.Image != "":
		image := cmp.Or(d.Spec.GetImage(), &blixardv1.ContainerImage{}) // an update keeps the other fields
		image.Reference = f.Image
		if len(argv) > 0 {
			image.Args = argv
		}
		d.Spec.Source = &blixardv1.VMSpec_Image{Image: image}

	case f.Process:
		if len(argv) == 0 {
			return failure.Usagef("--process needs a program after --: --process -- /bin/sleep 1000")
		}
		process := &blixardv1.Process{Argv: argv, Env: d.Spec.GetProcess().GetEnv()}
		d.Spec.Source = &blixardv1.VMSpec_Process{Process: process}

	case f.Flake != "":
		if d.Spec.GetFlake().GetConfig() != nil { // earlier flags have only repeated the old flake
			d.Spec.Vcpus = 0
			d.Spec.MemoryBytes = 0
			d.Spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED
		}
		return d.SetFlake("--flake", f.Flake)

	case firstGivenFlag(f.BootFlags) != "":
		return f.applyBootImage(d)
	}
	return nil
}

// adviseOnProgram returns the remedy for arguments that lack --image or --process.
func adviseOnProgram(spec *blixardv1.VMSpec) string {
	switch source := spec.Source.(type) {
	case nil:
		return "to run a program, use --image NAME -- PROGRAM"
	case *blixardv1.VMSpec_Image:
		return "to change the program, use --image " + advice.Word(source.Image.Reference) + " -- PROGRAM"
	case *blixardv1.VMSpec_Process:
		return "to change the program, use --process -- PROGRAM"
	}
	return "remove the argument: only a container image or a process has a program"
}

// givenSources returns one flag for each kind of source that the user has named.
func (f *SourceFlags) givenSources() (flags []string) {
	if f.Image != "" {
		flags = append(flags, "--image")
	}
	if f.Flake != "" {
		flags = append(flags, "--flake")
	}
	if f.Process {
		flags = append(flags, "--process")
	}
	if flag := firstGivenFlag(f.BootFlags); flag != "" {
		flags = append(flags, flag)
	}
	return flags
}

func (f *BootFlags) applyBootImage(d *draft.VM) error {
	boot := d.Spec.GetBoot()
	if boot == nil {
		if f.Kernel == "" {
			return failure.Usagef("--initrd, --cmdline and --disk need --kernel")
		}
		boot = &blixardv1.BootImage{}
		d.Spec.Source = &blixardv1.VMSpec_Boot{Boot: boot}
	}

	draft.SetIfGiven(&boot.Cmdline, f.Cmdline)
	if f.Kernel != "" {
		boot.Kernel = d.Refer("--kernel", f.Kernel, draft.Kernel)
	}
	if f.Initrd != "" {
		boot.Initrd = d.Refer("--initrd", f.Initrd, draft.Initrd)
	}

	for _, text := range f.Disk {
		disk, err := parseDisk(d, text)
		if err != nil {
			return err
		}

		// In an update, the flag describes the whole disk again. The cluster refuses a change that would lose data.
		hasName := func(other *blixardv1.Disk) bool { return other.Name == disk.Name }
		position := slices.IndexFunc(boot.Disks, hasName)
		if position >= 0 && slices.ContainsFunc(d.Existing.GetSpec().GetBoot().GetDisks(), hasName) {
			boot.Disks[position] = disk
			continue
		}
		boot.Disks = append(boot.Disks, disk)
	}
	return nil
}

// parseDisk parses name=N[,source=WHAT][,size=SIZE][,ro].
func parseDisk(d *draft.VM, text string) (*blixardv1.Disk, error) {
	disk := &blixardv1.Disk{}
	for part := range strings.SplitSeq(text, ",") {
		key, value, hasValue := strings.Cut(part, "=")
		switch {
		case key == "ro" && !hasValue:
			disk.ReadOnly = true
		case key == "name" && hasValue:
			disk.Name = value
		case key == "source" && hasValue:
			disk.Source = d.Refer("--disk source", value, draft.DiskSource)
		case key == "size" && hasValue:
			if err := (*specfile.Size)(&disk.SizeBytes).UnmarshalText([]byte(value)); err != nil {
				return nil, failure.Usagef("--disk %s: %v", text, err)
			}
		default:
			return nil, failure.Usagef("--disk %s: %q is not one of name=N, source=IMAGE, size=SIZE, ro", text, part)
		}
	}
	return disk, nil
}

// wrongKind returns the error for a flag that does not apply to the source of a draft.
func wrongKind(d *draft.VM, flag, required string) *failure.Failure {
	kind := "has no source"
	next := "remove the flag"
	switch d.Spec.Source.(type) {
	case *blixardv1.VMSpec_Boot:
		kind = "boots a kernel of its own"
	case *blixardv1.VMSpec_Process:
		kind = "is a process"
	case *blixardv1.VMSpec_Nixos, *blixardv1.VMSpec_Flake:
		kind = "is built by Nix"
	default:
		next = "add --image NAME"
	}

	return &failure.Failure{
		Code: failure.ExitUsage,
		What: flag + " requires " + required,
		Why:  "the VM " + d.Name + " " + kind,
		Next: next,
	}
}
