package docker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// The results of 'blixard inspect' have a part of Docker's fields. They are structs, so that a template
// with another field fails.

type container struct {
	ID              string `json:"Id"`
	Name            string
	Created         time.Time
	Path            string
	Args            []string
	Image           string
	RestartCount    uint32
	State           state
	Config          config
	HostConfig      hostConfig
	Mounts          []mount
	NetworkSettings networkSettings
}

type networkSettings struct {
	endpoint // of the first interface
	Ports    map[string][]binding
	Networks map[string]endpoint
}

// Id returns ID, which templates know by this name, too.
func (c container) Id() string { return c.ID }

type state struct {
	Status                                 string
	Running, Paused, Restarting, OOMKilled bool
	ExitCode                               int32
	StartedAt, FinishedAt                  time.Time
	Health                                 *health `json:",omitempty"`
}

type health struct{ Status string }

type config struct {
	Image, User, WorkingDir, StopSignal string
	Tty                                 bool
	Env, Cmd, Entrypoint                []string
	Labels                              map[string]string
	ExposedPorts, Volumes               map[string]struct{}
}

type hostConfig struct {
	AutoRemove           bool
	Memory, NanoCpus     uint64
	CpuShares, PidsLimit uint32
	PortBindings         map[string][]binding
	RestartPolicy        struct {
		Name              string
		MaximumRetryCount uint32
	}
}

type binding struct{ HostIp, HostPort string }

type endpoint struct{ IPAddress, GlobalIPv6Address, MacAddress string }

// InspectVM returns the fields of the VM with a name.
func InspectVM(cli *cmdclient.Client, name string) (any, error) {
	vm, err := cli.GetVM(strings.TrimPrefix(name, "/"))
	if err != nil {
		return nil, err
	}

	id := ImageID(vm)
	if id == "" {
		return newContainer(vm, nil), nil
	}
	image, err := cli.GetImage(id)
	if err != nil {
		return nil, err
	}
	return newContainer(vm, image.GetSpec().GetContainer()), nil
}

func newContainer(vm *blixardv1.VM, image *blixardv1.ContainerConfig) container {
	c := container{
		ID:              vm.Name,
		Name:            "/" + vm.Name,
		Created:         vm.CreateTime.AsTime(),
		Image:           ImageID(vm),
		RestartCount:    restartCount(vm),
		State:           newState(vm),
		Config:          vmConfig(vm, image),
		HostConfig:      newHostConfig(vm),
		Mounts:          mountsOf(vm),
		NetworkSettings: newNetworkSettings(vm),
	}
	if argv := Command(vm); len(argv) > 0 {
		c.Path = argv[0]
		c.Args = argv[1:]
	}
	return c
}

func newState(vm *blixardv1.VM) state {
	status := vm.Status
	word := State(vm)
	reason := vocab.ReasonOf(status)
	result := state{
		Status:     word,
		Running:    word == "running" || word == "paused" || word == "restarting",
		Paused:     word == "paused",
		Restarting: word == "restarting",
		OOMKilled:  reason == vocab.OutOfMemory || reason == vocab.Starved || reason == vocab.Displaced,
		ExitCode:   status.GetExitCode(),
	}

	// A status has only the time of its last change, so at most one of the two times is known.
	if status.ChangeTime != nil {
		if status.ExitCode != nil {
			result.FinishedAt = status.ChangeTime.AsTime()
		} else if status.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING {
			result.StartedAt = status.ChangeTime.AsTime()
		}
	}

	if healthWord := healthOf(vm); healthWord != "" {
		result.Health = &health{Status: healthWord}
	}
	return result
}

func newHostConfig(vm *blixardv1.VM) hostConfig {
	spec := vm.EffectiveSpec
	result := hostConfig{
		AutoRemove:   spec.DeleteAfterEnd,
		Memory:       vmview.SpecMemory(vm),
		NanoCpus:     uint64(spec.Vcpus) * 1e9,
		CpuShares:    spec.CpuShares,
		PidsLimit:    spec.GetBoot().GetProgram().GetGuest().GetPidsLimit(),
		PortBindings: bindingsOf(Ports(vm)),
	}
	result.RestartPolicy.Name = restartPolicyName(spec.RestartPolicy)
	result.RestartPolicy.MaximumRetryCount = spec.MaxRestarts
	return result
}

// restartPolicyName returns Docker's name for a restart policy.
func restartPolicyName(policy blixardv1.RestartPolicy) string {
	switch policy {
	case blixardv1.RestartPolicy_RESTART_POLICY_NEVER:
		return "no"
	case blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS:
		return "unless-stopped" // a stopped VM stays stopped
	}
	return output.KebabCase(policy.String(), "RESTART_POLICY_")
}

func newNetworkSettings(vm *blixardv1.VM) networkSettings {
	settings := networkSettings{Ports: bindingsOf(OpenPorts(vm)), Networks: map[string]endpoint{}}

	// The loop runs backward, so that the first interface overwrites the others.
	for _, assigned := range slices.Backward(vm.Status.Interfaces) {
		address, _, _ := strings.Cut(assigned.Address, "/")
		settings.endpoint = endpoint{IPAddress: address, GlobalIPv6Address: assigned.Address6, MacAddress: assigned.Mac}
		settings.Networks[assigned.Network] = settings.endpoint
	}
	return settings
}

// bindingsOf returns the host ports for each port of the guest.
func bindingsOf(ports []Port) map[string][]binding {
	bindings := map[string][]binding{}
	for _, port := range ports {
		bindings[port.Guest] = append(bindings[port.Guest], binding{HostIp: port.Address, HostPort: fmt.Sprint(port.Host)})
	}
	return bindings
}

// restartCount returns how often the restart policy has restarted a VM in a row.
func restartCount(vm *blixardv1.VM) uint32 {
	status := vm.Status
	limit := vm.EffectiveSpec.MaxRestarts

	// The host resets its count after a long run, and for a stop. So the starts are counted instead.
	lastStartFailed := status.LastFailure != nil && status.LastFailure.Start == status.StartCount
	endedWithFailure := HasEnded(vm) && lastStartFailed
	if endedWithFailure && limit > 0 {
		return min(limit, status.StartCount-1)
	}

	if status.ExitCode != nil && status.FailureCount > 0 { // the last failure has not led to a restart
		return status.FailureCount - 1
	}
	return status.FailureCount
}

// vmConfig returns the configuration of an image, with the changes of a VM.
func vmConfig(vm *blixardv1.VM, image *blixardv1.ContainerConfig) config {
	c := imageConfig(image)
	c.Image = imageName(vm)
	c.Labels = labelsOf(vm)

	program := vm.EffectiveSpec.GetBoot().GetProgram()
	c.Env = envList(program.GetEnv())
	c.Tty = program.GetTerminal()
	c.User = program.GetUser()
	c.WorkingDir = program.GetWorkingDir()
	c.StopSignal = program.GetStopSignal()

	written := vm.Spec.GetImage()
	if len(written.GetEntrypoint()) > 0 {
		c.Entrypoint = written.Entrypoint
		c.Cmd = nil
	}
	if len(written.GetArgs()) > 0 {
		c.Cmd = written.Args
	}
	return c
}

func imageConfig(c *blixardv1.ContainerConfig) config {
	return config{
		User:         c.GetUser(),
		WorkingDir:   c.GetWorkingDir(),
		StopSignal:   c.GetStopSignal(),
		Env:          envList(c.GetEnv()),
		Cmd:          c.GetCommand(),
		Entrypoint:   c.GetEntrypoint(),
		ExposedPorts: setOf(c.GetExposedPorts()),
		Volumes:      setOf(c.GetVolumes()),
	}
}

func envList(env map[string]string) (list []string) {
	for _, name := range slices.Sorted(maps.Keys(env)) {
		list = append(list, name+"="+env[name])
	}
	return list
}

func setOf(list []string) map[string]struct{} {
	set := map[string]struct{}{}
	for _, s := range list {
		set[s] = struct{}{}
	}
	return set
}

type image struct {
	ID               string `json:"Id"`
	RepoTags         []string
	Created          time.Time
	Os, Architecture string
	Size             uint64
	Config           config
}

// Id returns ID, which templates know by this name, too.
func (i image) Id() string { return i.ID }

// InspectImage returns the fields of the image with a name.
func InspectImage(cli *cmdclient.Client, name string) (any, error) {
	stored, err := cli.GetImage(name)
	if err != nil {
		return nil, err
	}

	c := stored.Spec.Container
	return image{
		ID:           "sha256:" + stored.Uid,
		RepoTags:     c.GetReferences(),
		Created:      stored.CreateTime.AsTime(),
		Os:           "linux",
		Architecture: c.GetArchitecture(),
		Size:         stored.Spec.SizeBytes,
		Config:       imageConfig(c),
	}, nil
}

type volume struct {
	Name, Driver, Scope string
	CreatedAt           time.Time
	Labels              map[string]string
}

// InspectVolume returns the fields of the volume with a name.
func InspectVolume(cli *cmdclient.Client, name string) (any, error) {
	stored, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return volume{
		Name:      stored.Name,
		Driver:    "local",
		Scope:     "global",
		CreatedAt: stored.CreateTime.AsTime(),
		Labels:    labelsOf(stored),
	}, nil
}

// ImageRow has the fields of 'blixard images --format'. Nodes and UsedBy are not Docker's.
type ImageRow struct{ Repository, Tag, Digest, ID, CreatedSince, CreatedAt, Size, Nodes, UsedBy string }

// ImageHead is the head of a table of ImageRow.
var ImageHead = ImageRow{"REPOSITORY", "TAG", "DIGEST", "IMAGE ID", "CREATED", "CREATED AT", "SIZE", "NODES", "USED BY"}

const (
	noName        = "<none>"
	shortIDLength = 12
)

// ImageRows returns one row for each name of an image. The id is shortened unless whole is set.
func ImageRows(image *blixardv1.Image, whole bool) (rows []ImageRow) {
	unnamed := ImageRow{
		Repository:   noName,
		Tag:          noName,
		Digest:       noName,
		ID:           image.Uid[:shortIDLength],
		Size:         output.Bytes(image.Spec.SizeBytes),
		CreatedSince: output.Age(image.CreateTime) + " ago",
		CreatedAt:    image.CreateTime.AsTime().Local().Format(createdLayout),
		Nodes:        strconv.Itoa(len(image.GetStatus().GetNodes())),
		UsedBy:       imageUsersText(image.GetStatus()),
	}
	if whole {
		unnamed.ID = "sha256:" + image.Uid
	}

	c := image.Spec.GetContainer()
	if c == nil { // an uploaded file has at most one name, and no tag
		unnamed.Repository = cmp.Or(image.Name, noName)
		return []ImageRow{unnamed}
	}
	if c.ManifestDigest != "" {
		unnamed.Digest = "sha256:" + c.ManifestDigest
	}
	if len(c.References) == 0 {
		return []ImageRow{unnamed}
	}

	for _, reference := range c.References {
		row := unnamed
		row.Repository, row.Tag = splitReference(reference)
		rows = append(rows, row)
	}
	return rows
}

func imageUsersText(status *blixardv1.ImageStatus) string {
	const shown = 3
	switch vms := status.GetVms(); {
	case len(vms) > shown:
		return strings.Join(vms[:shown], ",") + ",..."
	case len(vms) > 0:
		return strings.Join(vms, ",")
	case status.GetUseCount() > 0:
		return "(cluster)" // a file of a snapshot or of the pins
	}
	return "-"
}

// splitReference splits REPOSITORY[:TAG][@DIGEST]. A missing tag is noName.
func splitReference(reference string) (repository, tag string) {
	name, _, _ := strings.Cut(reference, "@")

	// A colon before a slash belongs to the port of a registry.
	colon := strings.LastIndex(name, ":")
	if colon > strings.LastIndex(name, "/") {
		return name[:colon], name[colon+1:]
	}
	return name, noName
}
