package vm

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// SpecFlags are the flags that describe a VM in run, create, 'vm create' and 'vm update'. A flag that
// Docker has keeps Docker's name and syntax.
//
// The commands differ only in the draft that they begin with: run has its image and Docker's defaults,
// 'vm create' an empty spec, and 'vm update' the spec of the VM. A missing flag leaves its field as it is.
// [SpecFlags.apply] needs no cluster, so most mistakes are found before one is started.
// [SpecFlags.complete] then adds what only the cluster can tell, such as free ports.
type SpecFlags struct {
	SizeFlags
	CPUShares     *uint32  `name:"cpu-shares" short:"c" placeholder:"N" help:"Weight of each vCPU while VMs compete for CPU time (default 1024)."`
	Device        []string `placeholder:"KIND[=COUNT]" help:"PCI devices of the host to pass through. Repeatable."`
	Hypervisor    string   `placeholder:"NAME" help:"qemu, cloud-hypervisor, firecracker or process (default: any that supports the spec)."`
	CPUModel      *string  `name:"cpu-model" placeholder:"MODEL" help:"QEMU CPU model, such as EPYC-v3,+ibpb, for live moves between different CPUs (default: the host's)."`
	KernelVersion *string  `placeholder:"VERSION" help:"Pin a container image to a version of 'blixard kernel list' (default, and if empty: each start takes the current one)."`
	Machine       string   `placeholder:"TYPE" help:"QEMU machine type: microvm (default, boots fastest) or q35 (default with PCI devices)."`

	EnvFlags
	Secret    []string `sep:"none" placeholder:"NAME[,OPTIONS]" help:"${spec_secret_help}" predictor:"secret"`
	Label     []string `short:"l" sep:"none" placeholder:"KEY[=VALUE]" help:"Label of the VM. Repeatable."`
	LabelFile []string `sep:"none" placeholder:"FILE" help:"File with one label per line. Repeatable." predictor:"file"`
	Set       []string `sep:"none" placeholder:"KEY=VALUE" help:"${spec_set_help}"`

	NetworkFlags        `group:"Networks:"`
	StorageFlags        `group:"Storage:"`
	cmdclient.ReuseFlag `group:"Storage:"`
	PolicyFlags         `group:"Restarts and placement:"`
	HealthFlags         `group:"Health:"`
	ContainerFlags      `group:"Only for container images:"`

	// The work that apply leaves for complete.
	localMounts []localMount
	randomPorts []*blixardv1.PortForward
}

// none is the value with which a repeatable flag empties its list.
const none = "none"

// apply changes a draft as the flags describe. The draft must have its source, because that decides which flags are allowed.
func (f *SpecFlags) apply(d *draft.VM) error {
	steps := []func(*draft.VM) error{
		f.checkContainerFlags,
		f.applySizes,
		f.applyHardware,
		f.applyEnv,
		f.applySecrets,
		f.applyLabels,
		f.applyNetworks,
		f.applyStorage,
		f.applyReuse,
		f.applyContainer, // after applyStorage, where --mount may add to --tmpfs
		f.applyPolicies,
		f.applyHealth,
		f.setFields, // last, because --set overrides the other flags
	}

	wasOneOff := d.Spec.OneOff
	for _, step := range steps {
		if err := step(d); err != nil {
			return err
		}
	}
	if wasOneOff && f.describesService(d.Spec) && !f.setsOneOff() {
		d.Spec.OneOff = false
	}
	return nil
}

func (f *SpecFlags) applyReuse(d *draft.VM) error { return d.Reuse(f.Originals()) }

// realChange is the value of the parameter validateOnly for a change that takes effect.
const realChange = false

// complete pulls the container image of a draft, and applies the parts of the flags that depend on the cluster.
func (f *SpecFlags) complete(cli *cmdclient.Client, d *draft.VM, validateOnly bool) error {
	if len(f.Domain) > 0 && len(d.Spec.Domains) > 0 {
		cli.NoteMissingIngress()
	}

	freePorts := draft.PortsOf(cli)
	for _, port := range f.randomPorts {
		port.HostPort = freePorts.Take(max(port.Count, 1))
	}

	if err := f.provideImagesOfPod(cli, d, validateOnly); err != nil {
		return err
	}
	if d.Spec.GetImage() == nil {
		return f.checkContainerFlags(d) // apply has not seen the draft of a file
	}

	if err := validateEarly(d); err != nil {
		return err
	}
	image, err := f.provideImage(cli, d, validateOnly)
	if err != nil {
		return err
	}
	config := image.GetSpec().GetContainer()

	if f.tunesCheckOfImage(d.Spec) && config.GetHealth() == nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the flags set the timing of a health check, but the VM has no check",
			Why:  "the image " + d.Spec.GetImage().Reference + " has no HEALTHCHECK",
			Next: "add --health-cmd COMMAND, or remove the flags",
		}
	}
	if f.PublishAll {
		exposed := slices.Concat(config.GetExposedPorts(), f.Expose)
		if err := publishExposed(d.Spec, exposed, freePorts); err != nil {
			return err
		}
	}

	if err := f.addVolumesOfVMs(cli, d); err != nil {
		return err
	}
	return addLocalMounts(cli, d, f.localMounts)
}

// validateEarly validates a draft before a slow step, unless the draft is complete only after the upload of its files.
func validateEarly(d *draft.VM) error {
	if len(d.References) > 0 {
		return nil
	}
	return d.Validate()
}

// SizeFlags are the part of [SpecFlags] for memory and vCPUs.
type SizeFlags struct {
	Memory *specfile.Size `short:"m" placeholder:"SIZE" help:"Memory, such as 256m or 2GiB (default 512m for a new VM)."`
	Cpus   *float64       `placeholder:"N" help:"Number of vCPUs, rounded up (default 1 for a new VM)."`

	MemoryReservation *specfile.Size `placeholder:"SIZE" help:"Part of the memory that the host keeps for the VM (default all)."`
	MemorySwap        *specfile.Size `hidden:"" help:"A VM has no swap space."`
}

const (
	defaultMemoryBytes = 512 << 20
	// leastDockerMemory is the smallest value of --memory that Docker accepts, in bytes.
	leastDockerMemory = 6 << 20
)

func (f *SizeFlags) applySizes(d *draft.VM) error {
	if f.Cpus != nil {
		isInRange := *f.Cpus >= 0 && *f.Cpus <= 256 // as in Docker, 0 is the default
		if !isInRange {
			return failure.Usagef("--cpus %v: want 1 to 256", *f.Cpus)
		}
		d.Spec.Vcpus = uint32(math.Ceil(*f.Cpus))
	}

	return f.applyMemory(d.Spec)
}

func (f *SizeFlags) applyMemory(spec *blixardv1.VMSpec) error {
	// A number of MiB that Docker would accept as bytes was most likely meant as bytes.
	number := max(valueOf(f.Memory), valueOf(f.MemoryReservation)).MiB()
	if number >= leastDockerMemory {
		const mib = 1 << 20
		intendedMiB := (number + mib - 1) / mib
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: fmt.Sprintf("%d MiB of memory are too much", number),
			Why:  "a number without a unit means MiB, and not bytes as in Docker",
			Next: fmt.Sprintf("write %dm for %d bytes", intendedMiB, number),
		}
	}
	draft.SetIfGiven(&spec.MemoryBytes, (*uint64)(f.Memory))

	if f.MemorySwap != nil && uint64(*f.MemorySwap) != spec.MemoryBytes {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--memory-swap differs from --memory",
			Why:  "a VM has no swap space",
			Next: "use a larger --memory",
		}
	}

	draft.SetIfGiven(&spec.MemoryReservationBytes, (*uint64)(f.MemoryReservation))
	reserved := uint64(valueOf(f.MemoryReservation))
	if reserved > cmp.Or(spec.MemoryBytes, defaultMemoryBytes) {
		if f.Memory != nil {
			return failure.Usagef("--memory-reservation is larger than --memory")
		}
		spec.MemoryBytes = reserved
	}
	return nil
}

func (f *SpecFlags) applyHardware(d *draft.VM) error {
	draft.SetIfGiven(&d.Spec.CpuShares, f.CPUShares)
	draft.SetIfGiven(&d.Spec.CpuModel, f.CPUModel)
	draft.SetIfGiven(&d.Spec.KernelVersion, f.KernelVersion)
	if err := parseList(&d.Spec.Devices, f.Device, parseDevice); err != nil {
		return err
	}
	if err := draft.EnumFlag(&d.Spec.Hypervisor, "--hypervisor", f.Hypervisor); err != nil {
		return err
	}
	return draft.EnumFlag(&d.Spec.Machine, "--machine", f.Machine)
}

// parseDevice parses KIND or KIND=COUNT.
func parseDevice(text string) (*blixardv1.DeviceRequest, error) {
	if strings.HasPrefix(text, "/") {
		return nil, docker.ExplainDeviceFile(text)
	}

	kind, count, hasCount := strings.Cut(text, "=")
	if !hasCount {
		return &blixardv1.DeviceRequest{Kind: kind}, nil
	}
	n, err := strconv.ParseUint(count, 10, 32)
	if err != nil || n == 0 {
		return nil, failure.Usagef("--device %s: want KIND or KIND=COUNT, with a number above 0", text)
	}
	return &blixardv1.DeviceRequest{Kind: kind, Count: uint32(n)}, nil
}

// warnWithoutCPUWeights warns if the host of a VM can't apply its CPU shares.
func warnWithoutCPUWeights(cli *cmdclient.Client, vm *blixardv1.VM) {
	host := vm.GetStatus().GetNode()
	if vm.GetSpec().GetCpuShares() == 0 || host == "" {
		return
	}
	node, err := cli.API.Node.GetNode(cli.Context(), &blixardv1.GetNodeRequest{Name: host})
	if err == nil && !slices.Contains(node.GetStatus().GetCgroupControllers(), "cpu") {
		fmt.Fprintf(cli.Err, "Warning: --cpu-shares has no effect on %s, which lacks the cgroup controller cpu: see 'blixard node get %[1]s'.\n", host)
	}
}

func (f *SpecFlags) applyEnv(d *draft.VM) error {
	flag := firstGivenFlag(f.EnvFlags)
	if flag == "" {
		return nil
	}
	env, err := f.readEnv()
	if err != nil {
		return err
	}

	switch source := d.Spec.Source.(type) {
	case *blixardv1.VMSpec_Image:
		source.Image.Env = mergeMaps(source.Image.Env, env)
	case *blixardv1.VMSpec_Process:
		source.Process.Env = mergeMaps(source.Process.Env, env)
	default:
		return wrongKind(d, flag, "a container image or a process")
	}
	return nil
}

func (f *SpecFlags) applySecrets(d *draft.VM) error {
	if err := parseList(&d.Spec.Secrets, f.Secret, specfile.ParseSecret); err != nil {
		return failure.Usagef("--secret: %v", err)
	}
	return nil
}

func (f *SpecFlags) applyLabels(d *draft.VM) error {
	lines, err := readLines("--label-file", f.LabelFile)
	if err != nil {
		return err
	}
	labels, annotations := docker.ParseLabels(append(lines, f.Label...))
	if invalid := vmspec.ValidateAnnotations("labels", annotations); invalid != nil {
		return d.Locate(apierr.PublicDetail(invalid))
	}

	// The value decides where a key is stored, so a new value may move the key.
	for key := range labels {
		delete(d.Annotations, key)
	}
	for key := range annotations {
		delete(d.Labels, key)
	}
	d.Labels = mergeMaps(d.Labels, labels)
	d.Annotations = mergeMaps(d.Annotations, annotations)
	return nil
}

// setFields applies the --set flags in their order. Their keys are the fields of a spec file, joined with dots.
func (f *SpecFlags) setFields(d *draft.VM) error {
	for _, flag := range f.Set {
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

// setList replaces a list with the values of a repeatable flag, unless the flag is missing.
func setList(list *[]string, values []string) {
	if slices.Equal(values, []string{none}) {
		*list = nil
	} else if len(values) > 0 {
		*list = values
	}
}

// parseList is setList for values that must be parsed.
func parseList[T any](list *[]T, values []string, parse func(string) (T, error)) error {
	if len(values) == 0 {
		return nil
	}

	*list = nil
	if slices.Equal(values, []string{none}) {
		return nil
	}
	for _, text := range values {
		item, err := parse(text)
		if err != nil {
			return err
		}
		*list = append(*list, item)
	}
	return nil
}

// setDuration sets a field unless its flag is missing. A duration of 0 selects the default.
func setDuration(field **durationpb.Duration, flag *time.Duration) {
	if flag == nil {
		return
	}

	*field = nil
	if *flag != 0 {
		*field = durationpb.New(*flag)
	}
}

// valueOf returns the value of a flag, or zero if the flag is missing.
func valueOf[T any](flag *T) (value T) {
	draft.SetIfGiven(&value, flag)
	return value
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

var wordBoundary = regexp.MustCompile(`([a-z])([A-Z])`)

// firstGivenFlag returns the name of the first flag of a struct that the user has given, or "".
func firstGivenFlag(flags any) string {
	values := reflect.ValueOf(flags)
	for _, field := range reflect.VisibleFields(values.Type()) {
		if field.Anonymous || values.FieldByIndex(field.Index).IsZero() {
			continue
		}

		defaultName := strings.ToLower(wordBoundary.ReplaceAllString(field.Name, "$1-$2"))
		return "--" + cmp.Or(field.Tag.Get("name"), defaultName)
	}
	return ""
}
