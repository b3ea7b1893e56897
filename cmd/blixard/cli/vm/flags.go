package vm

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// SpecFlags are the flags that describe a VM. A missing flag leaves its field unset, or unchanged in
// an update.
type SpecFlags struct {
	Flake      string            `placeholder:"REF[#ATTR]" help:"${spec_flake_help}"`
	Hypervisor string            `placeholder:"NAME" help:"qemu, cloud-hypervisor, firecracker or process (default: any that supports the spec)."`
	Machine    string            `placeholder:"TYPE" help:"QEMU machine type: microvm (default, boots fastest) or q35 (default with PCI devices)."`
	Template   string            `placeholder:"WHEN" help:"Start from a template of the host: auto, or off to boot the kernel (default auto)."`
	Health     string            `placeholder:"PROBE" help:"${spec_health_help}"`
	Image      string            `placeholder:"NAME" help:"Container image, such as nginx:1.29. Arguments after -- replace its command." predictor:"image"`
	Kernel     string            `placeholder:"WHAT" help:"Kernel: a file, sha256:DIGEST or an image name." predictor:"image"`
	Initrd     string            `placeholder:"WHAT" help:"Initial ramdisk: a file, sha256:DIGEST or an image name." predictor:"image"`
	Cmdline    *string           `placeholder:"TEXT" help:"Additional kernel arguments."`
	Disk       []string          `sep:"none" placeholder:"name=N,size=SIZE" help:"Disk of the VM: name=N[,source=IMAGE][,size=SIZE][,ro]. Repeatable."`
	Network    []string          `sep:"none" placeholder:"NAME[,ADDRESS]" help:"Network to attach, or none (default: default). Repeatable."`
	Alias      []string          `name:"network-alias" placeholder:"NAME" help:"Additional name of the VM in its networks; none removes them. Repeatable."`
	Port       []string          `short:"p" sep:"none" placeholder:"[ADDRESS:]HOST:GUEST[/udp]" help:"Ports to publish; none removes them. Repeatable."`
	Volume     []string          `sep:"none" placeholder:"NAME[:/PATH][:ro]" help:"Volume to attach as a disk, or to mount with --image. Repeatable."`
	Device     []string          `placeholder:"KIND[=COUNT]" help:"PCI devices of the host to pass through; none removes them. Repeatable."`
	Share      []string          `sep:"none" placeholder:"TAG=/DIR[:ro]" help:"${spec_share_help}"`
	Process    bool              `help:"Run a program without isolation instead of a VM."`
	Env        map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Environment variable for --process or --image. Repeatable."`
	Secret     []string          `sep:"none" placeholder:"NAME[,OPTIONS]" help:"Secret, as in 'blixard run'; none removes them. Repeatable." predictor:"secret"`
	Vcpus      *uint32           `placeholder:"N" help:"Number of vCPUs (default 1)."`
	Memory     *specfile.Size    `placeholder:"SIZE" help:"Memory, such as 2GiB (default 512MiB)."`
	Copies     *uint32           `placeholder:"N" help:"Number of hosts that keep each writable disk and volume, 1 to 3 (default: the cluster's)."`
	OnHostLoss string            `placeholder:"WHAT" help:"If the host is lost: replace (restart elsewhere) or wait (default with one copy of disks)."`
	OnUpdate   string            `placeholder:"WHAT" help:"When an update takes effect: next-start or restart (default next-start)."`
	Prebuild   *uint32           `placeholder:"N" help:"Number of additional hosts that keep the Nix build ready (default 0)."`
	Label      map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label of the VM. Repeatable."`
	Require    map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label that the host must have. Repeatable."`
	Lease      *time.Duration    `placeholder:"TIME" help:"Lease duration for this VM (default: the cluster's)."`
	StopGrace  *time.Duration    `placeholder:"TIME" help:"Time to shut down before the VM is killed (default 20s; NixOS: 150s)."`
	Priority   *int32            `placeholder:"N" help:"Priority from -1000 to 1000. VMs with a higher one are placed first (default 0)."`
	Set        []string          `sep:"none" placeholder:"KEY=VALUE" help:"${spec_set_help}"`
}

// applyDevices sets the devices of a spec from --device: gpu, gpu=2, or none.
func (c *SpecFlags) applyDevices(s *blixardv1.VMSpec) error {
	if len(c.Device) == 0 {
		return nil
	}
	s.Devices = nil
	if slices.Equal(c.Device, []string{"none"}) {
		return nil
	}
	for _, text := range c.Device {
		kind, count, counted := strings.Cut(text, "=")
		d := &blixardv1.DeviceRequest{Kind: kind}
		if counted {
			n, err := strconv.ParseUint(count, 10, 32)
			if err != nil || n == 0 {
				return failure.Usagef("--device %s: want KIND or KIND=COUNT, with a number above 0", text)
			}
			d.Count = uint32(n)
		}
		s.Devices = append(s.Devices, d)
	}
	return nil
}

// applyShares sets the shares of a spec from --share: TAG=/DIR, TAG=/DIR:ro, or none.
func (c *SpecFlags) applyShares(s *blixardv1.VMSpec) error {
	if len(c.Share) == 0 {
		return nil
	}
	s.Shares = nil
	if slices.Equal(c.Share, []string{"none"}) {
		return nil
	}
	for _, text := range c.Share {
		tag, dir, ok := strings.Cut(text, "=")
		dir, readOnly := strings.CutSuffix(dir, ":ro")
		if !ok || tag == "" || !strings.HasPrefix(dir, "/") {
			return failure.Usagef("--share %s: want TAG=/DIRECTORY or TAG=/DIRECTORY:ro, with a directory of the host", text)
		}
		s.Shares = append(s.Shares, &blixardv1.Share{Tag: tag, Source: dir, ReadOnly: readOnly})
	}
	return nil
}

// applySecrets sets the secrets of a spec from --secret.
func (c *SpecFlags) applySecrets(s *blixardv1.VMSpec) error {
	if len(c.Secret) > 0 {
		s.Secrets = nil
	}
	if slices.Equal(c.Secret, []string{"none"}) {
		return nil
	}
	for _, text := range c.Secret {
		m, err := specfile.ParseSecret(text)
		if err != nil {
			return failure.Usagef("--secret: %v", err)
		}
		s.Secrets = append(s.Secrets, m)
	}
	return nil
}

// applyVolumes adds the volumes of --volume to those that a spec already has.
func (c *SpecFlags) applyVolumes(s *blixardv1.VMSpec) error {
	for _, text := range c.Volume {
		m, err := specfile.ParseMount(text)
		if strings.Contains(text, ":/") {
			if m, err = parseVolumeFlag(text); err != nil {
				return err
			}
			m.Disk = fmt.Sprintf("mount-%.4x", sha256.Sum256([]byte(m.Volume))) // the name may be too long for a serial
		}
		if err != nil {
			return failure.Usagef("--volume %s: %v", text, err)
		}
		i := slices.IndexFunc(s.Volumes, func(o *blixardv1.VolumeMount) bool { return o.Volume == m.Volume })
		if i >= 0 {
			s.Volumes[i].ReadOnly, s.Volumes[i].MountPoint = m.ReadOnly, cmp.Or(m.MountPoint, s.Volumes[i].MountPoint)
			continue
		}
		s.Volumes = append(s.Volumes, m)
	}
	return nil
}

// applyFlags applies the flags to a draft, except for those of applySource.
func (c *SpecFlags) applyFlags(d *draft.VM, policyFlag, policy string) (err error) {
	s := d.Spec
	draft.SetIfGiven(&s.Vcpus, c.Vcpus)
	draft.SetIfGiven(&s.MemoryBytes, (*uint64)(c.Memory))
	draft.SetIfGiven(&s.Priority, c.Priority)
	draft.SetIfGiven(&s.Prebuild, c.Prebuild)
	d.Labels = mergeMaps(d.Labels, c.Label)
	s.Require = mergeMaps(s.Require, c.Require)
	if c.Lease != nil {
		s.Lease = durationpb.New(*c.Lease)
	}
	if c.StopGrace != nil {
		s.StopGrace = durationpb.New(*c.StopGrace)
	}
	if err := draft.CopiesFlag(&s.Copies, "--copies", c.Copies); err != nil {
		return err
	}
	if err := c.applyNetworks(s); err != nil {
		return err
	}
	if err := c.applyVolumes(s); err != nil {
		return err
	}
	if err := c.applyDevices(s); err != nil {
		return err
	}
	if err := cmp.Or(c.applyShares(s), c.applySecrets(s)); err != nil {
		return err
	}
	if c.Health != "" {
		if s.Health, err = healthFlag(c.Health, s.Health); err != nil {
			return err
		}
	}
	if err := draft.EnumFlag(&s.Hypervisor, "--hypervisor", c.Hypervisor); err != nil {
		return err
	}
	if err := cmp.Or(draft.EnumFlag(&s.Machine, "--machine", c.Machine), draft.EnumFlag(&s.Template, "--template", c.Template)); err != nil {
		return err
	}
	if err := applyRestartPolicy(s, policyFlag, policy); err != nil {
		return err
	}
	if err := draft.EnumFlag(&s.OnUpdate, "--on-update", c.OnUpdate); err != nil {
		return err
	}
	return draft.EnumFlag(&s.OnHostLoss, "--on-host-loss", c.OnHostLoss)
}

// applyRestartPolicy applies POLICY or on-failure:COUNT, unless text is empty.
func applyRestartPolicy(s *blixardv1.VMSpec, flag, text string) error {
	policy, count, hasCount := strings.Cut(text, ":")
	n, err := strconv.ParseUint(count, 10, 32)
	if hasCount && policy != "on-failure" {
		return failure.Usagef("%s %s: only on-failure has a count, as in on-failure:3", flag, text)
	} else if hasCount && err != nil {
		return failure.Usagef("%s %s: the count %q is not a number of restarts, as in on-failure:3", flag, text, count)
	}
	if text != "" {
		s.MaxRestarts = uint32(n)
	}
	return draft.EnumFlag(&s.RestartPolicy, flag, policy)
}

// healthFlag parses --health, and keeps the timing fields of old.
func healthFlag(text string, old *blixardv1.Health) (*blixardv1.Health, error) {
	h := &blixardv1.Health{}
	if old != nil {
		h = proto.CloneOf(old)
	}
	u, err := url.Parse(text)
	if err != nil {
		return nil, failure.Usagef("--health %s: %v", text, err)
	}
	var port uint64
	if u.Scheme == "tcp" || u.Scheme == "http" {
		if port, err = strconv.ParseUint(cmp.Or(u.Port(), map[string]string{"http": "80"}[u.Scheme]), 10, 16); err != nil {
			return nil, failure.Usagef("--health %s: want a port, as in %s://:8080", text, u.Scheme)
		}
	}
	switch {
	case text == "process":
		h.Probe = &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}
	case text == "agent":
		h.Probe = &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}
	case u.Scheme == "tcp" && u.Path == "":
		h.Probe = &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: u.Hostname(), Port: uint32(port)}}
	case u.Scheme == "http":
		h.Probe = &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: u.Hostname(), Port: uint32(port), Path: u.RequestURI()}}
	default:
		return nil, failure.Usagef("--health %s: want agent, tcp://[HOST]:PORT, http://[HOST]:PORT/PATH or process", text)
	}
	return h, nil
}

func mergeMaps(old, more map[string]string) map[string]string {
	if len(more) == 0 {
		return old
	}
	all := maps.Clone(old)
	if all == nil {
		all = map[string]string{}
	}
	maps.Copy(all, more)
	return all
}

// applySource applies the flags that select what a VM boots.
func (c *SpecFlags) applySource(d *draft.VM, argv []string) error {
	boot := c.Kernel != "" || c.Initrd != "" || c.Cmdline != nil || len(c.Disk) > 0
	switch {
	case c.Image != "" && (boot || c.Process || c.Flake != ""):
		return failure.Usagef("--image cannot be combined with --kernel, --initrd, --cmdline, --disk, --flake or --process")
	case c.Image != "":
		i := cmp.Or(d.Spec.GetImage(), &blixardv1.ContainerImage{}) // an update keeps the other fields
		i.Reference, i.Env = c.Image, mergeMaps(i.Env, c.Env)
		if len(argv) > 0 {
			i.Args = argv
		}
		d.Spec.Source = &blixardv1.VMSpec_Image{Image: i}
		return nil
	case c.Flake != "" && (boot || c.Process):
		return failure.Usagef("--flake cannot be combined with --kernel, --initrd, --cmdline, --disk or --process")
	case c.Process && boot:
		return failure.Usagef("--process cannot be combined with --kernel, --initrd, --cmdline or --disk")
	case c.Process && len(argv) == 0:
		return failure.Usagef("--process needs a program after --: --process -- /bin/sleep 1000")
	case !c.Process && len(argv) > 0:
		return failure.Usagef("unexpected argument %s; to run a program, use --image NAME -- PROGRAM", argv[0])
	case !c.Process && len(c.Env) > 0 && !boot && c.Flake == "" && d.Spec.GetProcess() != nil:
		d.Spec.GetProcess().Env = mergeMaps(d.Spec.GetProcess().Env, c.Env)
	case !c.Process && len(c.Env) > 0 && !boot && c.Flake == "" && d.Spec.GetImage() != nil:
		d.Spec.GetImage().Env = mergeMaps(d.Spec.GetImage().Env, c.Env)
	case !c.Process && len(c.Env) > 0:
		return failure.Usagef("--env is for --image and --process only")
	case c.Process:
		d.Spec.Source = &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: argv, Env: c.Env}}
	case c.Flake != "":
		if d.Spec.GetFlake().GetConfig() != nil { // earlier flags have only repeated the old flake
			d.Spec.Vcpus, d.Spec.MemoryBytes, d.Spec.Hypervisor = 0, 0, 0
			sizes := SpecFlags{Vcpus: c.Vcpus, Memory: c.Memory, Hypervisor: c.Hypervisor}
			if err := sizes.applyFlags(d, "", ""); err != nil {
				return err
			}
		}
		return d.SetFlake("--flake", c.Flake)
	case boot:
		return c.applyBootImage(d)
	}
	return nil
}

func (c *SpecFlags) applyBootImage(d *draft.VM) error {
	i := d.Spec.GetBoot()
	if i == nil {
		if c.Kernel == "" {
			return failure.Usagef("--initrd, --cmdline and --disk need --kernel")
		}
		i = &blixardv1.BootImage{}
		d.Spec.Source = &blixardv1.VMSpec_Boot{Boot: i}
	}
	draft.SetIfGiven(&i.Cmdline, c.Cmdline)
	if c.Kernel != "" {
		i.Kernel = d.Refer("--kernel", c.Kernel, draft.Kernel)
	}
	if c.Initrd != "" {
		i.Initrd = d.Refer("--initrd", c.Initrd, draft.Initrd)
	}
	for _, text := range c.Disk {
		disk, err := parseDisk(d, text)
		if err != nil {
			return err
		}
		i.Disks = append(i.Disks, disk)
	}
	return nil
}

// parseDisk parses name=N[,source=WHAT][,size=SIZE][,ro].
func parseDisk(d *draft.VM, text string) (*blixardv1.Disk, error) {
	disk := &blixardv1.Disk{}
	for part := range strings.SplitSeq(text, ",") {
		key, value, given := strings.Cut(part, "=")
		switch {
		case key == "ro" && !given:
			disk.ReadOnly = true
		case key == "name" && given:
			disk.Name = value
		case key == "source" && given:
			disk.Source = d.Refer("--disk source", value, draft.DiskSource)
		case key == "size" && given:
			if err := (*specfile.Size)(&disk.SizeBytes).UnmarshalText([]byte(value)); err != nil {
				return nil, failure.Usagef("--disk %s: %v", text, err)
			}
		default:
			return nil, failure.Usagef("--disk %s: %q is not one of name=N, source=IMAGE, size=SIZE, ro", text, part)
		}
	}
	return disk, nil
}

// setFields applies the --set flags in their order. Their keys are the fields of a spec file, joined with dots.
func (c *SpecFlags) setFields(d *draft.VM) error {
	for _, flag := range c.Set {
		key, value, ok := strings.Cut(flag, "=")
		if !ok {
			return failure.Usagef("--set %s: want KEY=VALUE", flag)
		}
		if err := d.Set("--set", key, value); err != nil {
			return err
		}
	}
	return nil
}
