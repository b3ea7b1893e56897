package docker

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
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
	NetworkSettings struct {
		endpoint
		Ports    map[string][]binding
		Networks map[string]endpoint
	}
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
func InspectVM(s *session.Session, name string) (any, error) {
	vm, err := s.GetVM(strings.TrimPrefix(name, "/"))
	var image *blixardv1.Image
	if id := ImageID(vm); id != "" {
		image, err = s.GetImage(id)
	}
	if err != nil {
		return nil, err
	}
	return newContainer(vm, image.GetSpec().GetContainer()), nil
}

func newContainer(vm *blixardv1.VM, image *blixardv1.ContainerConfig) container {
	st := vm.Status
	spec := vm.EffectiveSpec
	status := State(vm)
	c := container{ID: vm.Name, Name: "/" + vm.Name, Created: vm.CreateTime.AsTime(), Image: ImageID(vm), Mounts: mountsOf(vm), RestartCount: restartCount(vm)}
	if argv := Command(vm); len(argv) > 0 {
		c.Path = argv[0]
		c.Args = argv[1:]
	}
	lackedMemory := vocab.ReasonOf(st) == vocab.OutOfMemory || vocab.ReasonOf(st) == vocab.Starved
	c.State = state{
		Status: status, Running: status == "running" || status == "paused" || status == "restarting", Paused: status == "paused",
		Restarting: status == "restarting", OOMKilled: lackedMemory, ExitCode: st.GetExitCode(),
	}
	switch {
	case st.ChangeTime == nil:
	case st.ExitCode != nil:
		c.State.FinishedAt = st.ChangeTime.AsTime()
	case st.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING:
		c.State.StartedAt = st.ChangeTime.AsTime()
	}
	if h := healthOf(vm); h != "" {
		c.State.Health = &health{h}
	}
	c.Config = vmConfig(vm, image)
	c.HostConfig = hostConfig{AutoRemove: spec.DeleteAfterEnd, Memory: vmview.SpecMemory(vm), NanoCpus: uint64(spec.Vcpus) * 1e9}
	c.HostConfig.PidsLimit = spec.GetBoot().GetProgram().GetGuest().GetPidsLimit()
	c.HostConfig.CpuShares = spec.CpuShares
	policies := strings.NewReplacer("never", "no", "always", "unless-stopped") // a stopped VM stays stopped
	c.HostConfig.RestartPolicy.Name = policies.Replace(output.KebabCase(spec.RestartPolicy.String(), "RESTART_POLICY_"))
	c.HostConfig.RestartPolicy.MaximumRetryCount = spec.MaxRestarts
	n := &c.NetworkSettings
	n.Ports = map[string][]binding{}
	n.Networks = map[string]endpoint{}
	for _, p := range Ports(vm) {
		n.Ports[p.Guest] = append(n.Ports[p.Guest], binding{p.Address, fmt.Sprint(p.Host)})
	}
	c.HostConfig.PortBindings = n.Ports
	if HasEnded(vm) {
		n.Ports = map[string][]binding{}
	}
	for _, i := range slices.Backward(st.Interfaces) {
		address, _, _ := strings.Cut(i.Address, "/")
		n.endpoint = endpoint{address, i.Address6, i.Mac}
		n.Networks[i.Network] = n.endpoint
	}
	return c
}

// restartCount returns how often the restart policy has restarted a VM in a row.
func restartCount(vm *blixardv1.VM) uint32 {
	st := vm.Status
	spec := vm.EffectiveSpec
	switch {
	case HasEnded(vm) && spec.MaxRestarts > 0 && st.LastFailure != nil && st.LastFailure.Start == st.StartCount:
		return min(spec.MaxRestarts, st.StartCount-1) // the host resets its count after a long run, and for a stop
	case st.ExitCode != nil && st.FailureCount > 0: // the last failure has not led to a restart
		return st.FailureCount - 1
	}
	return st.FailureCount
}

func vmConfig(vm *blixardv1.VM, image *blixardv1.ContainerConfig) config {
	c := imageConfig(image)
	written := vm.Spec.GetImage()
	program := vm.EffectiveSpec.GetBoot().GetProgram()
	c.Image, c.Labels, c.Env, c.Tty = imageName(vm), labelsOf(vm), envList(program.GetEnv()), program.GetTerminal()
	c.User, c.WorkingDir, c.StopSignal = program.GetUser(), program.GetWorkingDir(), program.GetStopSignal()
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
		User: c.GetUser(), WorkingDir: c.GetWorkingDir(), StopSignal: c.GetStopSignal(), Env: envList(c.GetEnv()), Cmd: c.GetCommand(),
		Entrypoint: c.GetEntrypoint(), ExposedPorts: setOf(c.GetExposedPorts()), Volumes: setOf(c.GetVolumes()),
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
func InspectImage(s *session.Session, name string) (any, error) {
	i, err := s.GetImage(name)
	if err != nil {
		return nil, err
	}
	c := i.Spec.Container
	return image{"sha256:" + i.Uid, c.GetReferences(), i.CreateTime.AsTime(), "linux", c.GetArchitecture(), i.Spec.SizeBytes, imageConfig(c)}, nil
}

// InspectVolume returns the fields of the volume with a name.
func InspectVolume(s *session.Session, name string) (any, error) {
	v, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return struct {
		Name, Driver, Scope string
		CreatedAt           time.Time
		Labels              map[string]string
	}{v.Name, "local", "global", v.CreateTime.AsTime(), labelsOf(v)}, nil
}

// ImageRow has the fields of 'blixard images --format'.
type ImageRow struct{ Repository, Tag, Digest, ID, CreatedSince, CreatedAt, Size string }

// ImageHead is the head of a table of ImageRow.
var ImageHead = ImageRow{"REPOSITORY", "TAG", "DIGEST", "IMAGE ID", "CREATED", "CREATED AT", "SIZE"}

const noName = "<none>"

// ImageRows returns one row for each name of a container image. The id is shortened unless whole is set.
func ImageRows(i *blixardv1.Image, whole bool) (rows []ImageRow) {
	c := i.Spec.GetContainer()
	row := ImageRow{
		Repository: noName, Tag: noName, Digest: noName, ID: i.Uid[:12], Size: output.Bytes(i.Spec.SizeBytes),
		CreatedSince: output.Age(i.CreateTime) + " ago", CreatedAt: i.CreateTime.AsTime().Local().Format(createdLayout),
	}
	if whole {
		row.ID = "sha256:" + i.Uid
	}
	if c.GetManifestDigest() != "" {
		row.Digest = "sha256:" + c.ManifestDigest
	}
	for _, reference := range c.GetReferences() {
		named := row
		named.Repository, _, _ = strings.Cut(reference, "@")
		if at := strings.LastIndexAny(named.Repository, ":/"); at >= 0 && named.Repository[at] == ':' {
			named.Tag = named.Repository[at+1:]
			named.Repository = named.Repository[:at]
		}
		rows = append(rows, named)
	}
	if c != nil && rows == nil {
		return []ImageRow{row}
	}
	return rows
}
