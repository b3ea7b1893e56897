package vm

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// ContainerFlags are the part of [SpecFlags] that requires a container image. Other kinds of VMs reject each flag of this struct.
type ContainerFlags struct {
	ProgramFlags
	Entrypoint *string        `placeholder:"PROGRAM" help:"Program that replaces the entry point and the command of the image."`
	StopSignal *string        `placeholder:"SIGNAL" help:"Signal that asks the program to end (default: that of the image, or TERM)."`
	Size       *specfile.Size `placeholder:"SIZE" help:"How much the VM can write outside of volumes (default 20g)."`
	Pull       *string        `enum:"missing,always,never" placeholder:"WHEN" help:"When to pull the image: missing, always or never (default missing)."`
	Template   string         `placeholder:"WHEN" help:"auto starts faster, from a kernel that the host has already booted; off always boots (default auto)."`
	Platform   string         `hidden:"" help:"Guests are always linux/amd64."`

	PublishAll  bool     `short:"P" help:"Publish each exposed port at a free port of the hosts."`
	Expose      []string `placeholder:"PORT" help:"Port or range for -P, besides those of the image. Repeatable."`
	Mount       []string `sep:"none" placeholder:"type=TYPE,src=NAME,dst=/PATH[,ro]" help:"Mount a volume, local files (bind) or a tmpfs. Repeatable."`
	VolumesFrom []string `sep:"none" placeholder:"VM[:ro]" help:"Mount the volumes of another VM. Repeatable." predictor:"vm"`

	Hostname    *string         `placeholder:"NAME" help:"Host name of the guest (default: the name of the VM)."`
	Domainname  *string         `placeholder:"NAME" help:"Domain of the host name."`
	AddHost     []string        `placeholder:"NAME:ADDRESS" help:"Entry of /etc/hosts. Repeatable."`
	DNS         []string        `name:"dns" placeholder:"ADDRESS" help:"Name server that replaces those of the networks. Repeatable."`
	DNSSearch   []string        `name:"dns-search" placeholder:"DOMAIN" help:"Search domain that replaces those of the networks. Repeatable."`
	DNSOption   []string        `name:"dns-option" aliases:"dns-opt" placeholder:"OPTION" help:"Option of /etc/resolv.conf. Repeatable."`
	Tmpfs       []string        `sep:"none" placeholder:"/PATH[:OPTIONS]" help:"Mount a file system in memory. Repeatable."`
	ReadOnly    *bool           `help:"Mount the root file system read-only."`
	Ulimit      []string        `sep:"none" placeholder:"NAME=SOFT[:HARD]" help:"Limit of each process, such as nofile=1024. Repeatable."`
	PidsLimit   *pidsLimit      `placeholder:"N" help:"Largest number of processes and threads (default: no limit)."`
	ShmSize     *specfile.Bytes `placeholder:"SIZE" help:"Size of /dev/shm (default 64m)."`
	Init        *bool           `help:"Run an init as process 1, which forwards signals and reaps orphans."`
	GroupAdd    []string        `placeholder:"GROUP" help:"Additional group of the user. Repeatable."`
	Sysctl      []string        `sep:"none" placeholder:"NAME=VALUE" help:"Parameter of the guest's kernel. Repeatable."`
	CapDrop     []string        `placeholder:"NAME" help:"Limit the program to Docker's capabilities, without this one or ALL. Repeatable."`
	CapAdd      []string        `placeholder:"NAME" help:"Capability to keep with --cap-drop (default: the program has all). Repeatable."`
	SecurityOpt []string        `sep:"none" placeholder:"OPTION" help:"Security option: no-new-privileges."`
}

// pidsLimit is a number, or 0 for no limit.
type pidsLimit uint32

// Decode also accepts -1, which kong would treat as a flag.
func (p *pidsLimit) Decode(ctx *kong.DecodeContext) error {
	text := ctx.Scan.Pop().String()
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return fmt.Errorf("%q is not a number", text)
	}
	*p = pidsLimit(max(n, 0))
	return nil
}

// checkContainerFlags rejects the flags for a draft that has no container image.
func (f *ContainerFlags) checkContainerFlags(d *draft.VM) error {
	if d.Spec.GetImage() != nil {
		return nil
	}
	if flag := firstGivenFlag(*f); flag != "" {
		return wrongKind(d, flag, "a container image")
	}
	return nil
}

func (f *ContainerFlags) applyContainer(d *draft.VM) error {
	image := d.Spec.GetImage()
	if image == nil {
		return nil
	}

	if signal := valueOf(f.StopSignal); signal != "" && abi.ParseSignal(signal) == 0 {
		return failure.Usagef("--stop-signal %s: want a signal such as HUP, SIGUSR1 or 15", signal)
	}
	for _, text := range f.Expose {
		if _, err := specfile.ParsePortRange(text); err != nil {
			return failure.Usagef("--expose %s: %v", text, err)
		}
	}

	draft.SetIfGiven(&image.Terminal, f.TTY)
	draft.SetIfGiven(&image.WorkingDir, f.Workdir)
	draft.SetIfGiven(&image.User, f.User)
	draft.SetIfGiven(&image.StopSignal, f.StopSignal)
	draft.SetIfGiven(&image.SizeBytes, (*uint64)(f.Size))

	if err := f.applyEntrypoint(image); err != nil {
		return err
	}
	if err := f.applyGuestOptions(image); err != nil {
		return err
	}
	if err := draft.EnumFlag(&d.Spec.Template, "--template", f.Template); err != nil {
		return err
	}
	return draft.CheckPlatform(f.Platform)
}

func (f *ContainerFlags) applyEntrypoint(image *blixardv1.ContainerImage) error {
	if f.Entrypoint == nil {
		return nil
	}
	if *f.Entrypoint != "" {
		image.Entrypoint = []string{*f.Entrypoint}
		return nil
	}

	// In a spec, an empty entry point selects that of the image. So the command takes its place.
	if len(image.Args) == 0 {
		return failure.Usagef("an empty --entrypoint requires a command")
	}
	image.Entrypoint = image.Args
	image.Args = nil
	return nil
}

func (f *ContainerFlags) applyGuestOptions(image *blixardv1.ContainerImage) error {
	guest := cmp.Or(image.Guest, &blixardv1.GuestOptions{})
	draft.SetIfGiven(&guest.Hostname, f.Hostname)
	draft.SetIfGiven(&guest.DomainName, f.Domainname)
	draft.SetIfGiven(&guest.ReadOnly, f.ReadOnly)
	draft.SetIfGiven(&guest.Init, f.Init)
	draft.SetIfGiven(&guest.PidsLimit, (*uint32)(f.PidsLimit))
	draft.SetIfGiven(&guest.ShmSizeBytes, (*uint64)(f.ShmSize))

	setList(&guest.ExtraHosts, f.AddHost)
	setList(&guest.Dns, f.DNS)
	setList(&guest.DnsSearch, f.DNSSearch)
	setList(&guest.DnsOptions, f.DNSOption)
	setList(&guest.Tmpfs, f.Tmpfs)
	setList(&guest.Ulimits, f.Ulimit)
	setList(&guest.Sysctls, f.Sysctl)
	setList(&guest.CapDrop, f.CapDrop)
	setList(&guest.CapAdd, f.CapAdd)
	if len(f.GroupAdd) > 0 { // as in Docker, none is the name of a group
		guest.Groups = f.GroupAdd
	}

	if err := f.applySecurityOptions(guest); err != nil {
		return err
	}

	image.Guest = nil
	if proto.Size(guest) > 0 {
		image.Guest = guest
	}
	return nil
}

func (f *ContainerFlags) applySecurityOptions(guest *blixardv1.GuestOptions) error {
	for _, option := range f.SecurityOpt {
		switch option {
		case "no-new-privileges", "no-new-privileges:true", "no-new-privileges=true":
			guest.NoNewPrivileges = true
		case "no-new-privileges:false", "no-new-privileges=false", none:
			guest.NoNewPrivileges = false
		default:
			return &failure.Failure{
				Code: failure.ExitUsage,
				What: "--security-opt " + option + " is not supported",
				Why:  "a VM has its own kernel, which applies no profile of seccomp, AppArmor or SELinux",
				Next: "remove the flag",
			}
		}
	}
	return nil
}

// provideImage returns the container image of a draft, after a pull if --pull requires one.
// The result is nil for an update that neither pulls the image nor reads its configuration.
func (f *SpecFlags) provideImage(cli *cmdclient.Client, d *draft.VM, validateOnly bool) (*blixardv1.Image, error) {
	policy := blixardv1.PullPolicy_PULL_POLICY_MISSING
	if err := draft.EnumFlag(&policy, "--pull", valueOf(f.Pull)); err != nil {
		return nil, err
	}

	written := d.Spec.GetImage()
	if d.Existing == nil {
		return findImage(cli, written, policy)
	}

	changesImage := d.ResolveImage || written.Reference != d.Existing.Spec.GetImage().GetReference()
	readsConfig := f.PublishAll || f.tunesCheckOfImage(d.Spec)
	switch {
	case changesImage && !validateOnly:
		return findImage(cli, written, policy)
	case !readsConfig:
		return nil, nil
	case changesImage: // --dry-run does not pull
		return findImage(cli, written, blixardv1.PullPolicy_PULL_POLICY_NEVER)
	default:
		return cli.GetImage(docker.ImageID(d.Existing)) // the tag may have moved to another image
	}
}

// findImage pulls an image. If the reference is the id of an image, findImage completes it instead.
func findImage(cli *cmdclient.Client, written *blixardv1.ContainerImage, policy blixardv1.PullPolicy) (*blixardv1.Image, error) {
	id := strings.TrimPrefix(written.Reference, "sha256:")
	if cmdclient.IsImageID(id) {
		image, err := cli.GetImage(written.Reference)
		if err == nil && strings.HasPrefix(image.Uid, id) {
			written.Reference = "sha256:" + image.Uid
			return image, nil
		}
	}
	return draft.PullImage(cli, written.Reference, policy, blixardv1.PullPurpose_PULL_PURPOSE_UNSPECIFIED)
}
