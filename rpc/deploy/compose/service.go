package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// A converter fills one service.
type converter struct {
	scope
	in    types.ServiceConfig
	out   *specfile.Service
	spec  *blixardv1.VMSpec
	image *blixardv1.ContainerImage
}

func (s scope) convertService(in types.ServiceConfig) *specfile.Service {
	if in.Deploy == nil {
		in.Deploy = &types.DeployConfig{}
	}
	image := &blixardv1.ContainerImage{
		Reference:  cmp.Or(in.Image, strings.ToLower(s.Name+"-"+in.Name)),
		Entrypoint: in.Entrypoint,
		Args:       in.Command,
		WorkingDir: in.WorkingDir,
		User:       in.User,
		Terminal:   in.Tty,
		KeepInput:  in.StdinOpen,
		StopSignal: in.StopSignal,
	}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}}
	out := &specfile.Service{VM: specfile.VM{Name: in.Name, Spec: spec}, Position: s.at()}
	c := converter{scope: s, in: in, out: out, spec: spec, image: image}

	c.convertImage()
	c.convertBuild()
	c.convertVariables()
	c.convertLabels()
	c.convertGuest()
	c.convertLimits()
	c.convertDefaultMemory()
	c.convertHealth()
	c.convertRestart()
	c.convertStop()
	c.convertReplicas()
	c.convertDependencies()
	c.convertPlacement()
	c.convertUpdate()
	c.convertLinks()
	c.convertDevices()
	c.findKeysForOwnKernel()
	c.convertNetworks()
	c.convertDomains()
	c.convertVolumes()
	c.convertSecrets()
	c.convertConfigs()

	// The x-blixard of the service overrides that of the whole file.
	c.convertExtension(s.within(), s.model.Extensions)
	c.convertExtension(s, in.Extensions)

	if proto.Size(image.Guest) == 0 {
		image.Guest = nil
	}
	out.KeyOf = s.keyOf
	return out
}

// convertExtension applies the x-blixard of a scope.
func (c converter) convertExtension(from scope, extensions types.Extensions) {
	from.readExtension(extensions, c.spec, "backup", "copies", "cpu_model", "hypervisor", "kernel_version", "on_host_loss", "on_lease_end", "template")
	from.readExtension(extensions, c.image, "size")
	c.convertPod(from, extensions)
}

func (c converter) allowPlatform(at specfile.Position, platform string) {
	c.allow(at, platform, "use an image for linux/amd64", "linux", "linux/amd64", "linux/x86_64", "amd64")
}

func (c converter) convertImage() {
	in := c.in
	c.allowPlatform(c.at("platform"), in.Platform)
	switch in.PullPolicy {
	case "", "missing", "if_not_present", "build":
	case "never":
		c.out.Pull = blixardv1.PullPolicy_PULL_POLICY_NEVER
	default: // always, or an interval such as daily: the cluster does not store the time of a pull
		c.out.Pull = blixardv1.PullPolicy_PULL_POLICY_ALWAYS
	}

	hasEmptyEntrypoint := in.Entrypoint != nil && strings.Join(in.Entrypoint, "") == ""
	if hasEmptyEntrypoint {
		c.out.CommandIsEntrypoint = true
		c.image.Entrypoint = in.Command
		c.image.Args = nil
		if len(in.Command) == 0 {
			c.refuse(c.at("entrypoint"), "an empty entrypoint also removes the command of the image", "add command")
		}
	}
}

func (c converter) convertVariables() {
	own := types.Mapping{}
	for name, value := range c.in.Environment.Resolve(c.model.Environment.Resolve) {
		if value != nil {
			own[name] = *value
		}
	}

	fromFiles := types.Mapping{}
	for _, file := range c.in.EnvFiles {
		if c.expansion.isExceeded() {
			break
		}
		err := c.readVariables(file, fromFiles, c.model.Environment.Clone().Merge(own))
		if bool(file.Required) || !errors.Is(err, fs.ErrNotExist) {
			c.errors.Add(c.at("env_file", filepath.Base(file.Path)), err)
		}
	}

	// A name in environment overrides the files, even if it has no value.
	for name := range c.in.Environment {
		delete(fromFiles, name)
	}
	c.image.Env = own.Merge(fromFiles)
}

// ContainerNameLabel has the container_name of a service on its VM.
const ContainerNameLabel = "blixard/container-name"

func (c converter) convertLabels() {
	labels := types.Mapping{}
	for _, path := range c.in.LabelFiles {
		if c.expansion.isExceeded() {
			break
		}
		err := c.readVariables(types.EnvFile{Path: path}, labels, nil)
		c.errors.Add(c.at("label_file", filepath.Base(path)), err)
	}
	maps.Copy(labels, c.in.Deploy.Labels)
	maps.Copy(labels, c.in.Labels)
	if c.in.ContainerName != "" {
		labels[ContainerNameLabel] = clusterName(c.in.ContainerName)
	}

	c.out.Labels, c.out.Annotations = SplitLabels(labels)
	maps.Copy(c.out.Annotations, c.in.Annotations)
}

func (c converter) convertGuest() {
	in := c.in
	guest := &blixardv1.GuestOptions{
		Hostname:     in.Hostname,
		DomainName:   in.DomainName,
		ExtraHosts:   hostList(in.ExtraHosts),
		Dns:          in.DNS,
		DnsSearch:    in.DNSSearch,
		DnsOptions:   in.DNSOpts,
		Tmpfs:        in.Tmpfs,
		ReadOnly:     in.ReadOnly,
		Ulimits:      ulimitList(in.Ulimits),
		ShmSizeBytes: uint64(in.ShmSize),
		Init:         in.Init != nil && *in.Init,
		Groups:       in.GroupAdd,
		Sysctls:      in.Sysctls.Values(),
		Privileged:   in.Privileged,
	}
	if !in.Privileged {
		guest.CapAdd = in.CapAdd
		guest.CapDrop = in.CapDrop
	}

	for _, option := range in.SecurityOpt {
		normalized := strings.Replace(option, "=", ":", 1) // both separators are allowed
		name, value, _ := strings.Cut(normalized, ":")
		switch {
		case name == "no-new-privileges":
			guest.NoNewPrivileges = value != "false"
		case value != "unconfined" && value != "disable":
			c.refuse(c.at("security_opt", option), ownKernel+", which loads no custom profile of seccomp, AppArmor or SELinux", "remove the option")
		case name == "seccomp":
			guest.SeccompUnconfined = true
		case name == "systempaths" && !in.Privileged:
			c.needsOwnKernel(c.at("security_opt", option))
		}
	}
	c.image.Guest = guest
}

func hostList(hosts types.HostsList) []string { return slices.Sorted(slices.Values(hosts.AsList(":"))) }

func ulimitList(limits map[string]*types.UlimitsConfig) (list []string) {
	for _, name := range sortedKeys(limits) {
		limit := limits[name]
		soft := cmp.Or(limit.Single, limit.Soft)
		hard := cmp.Or(limit.Single, limit.Hard)
		list = append(list, fmt.Sprintf("%s=%d:%d", name, soft, hard))
	}
	return list
}

// saturate converts a number without an overflow, so that the validation of the spec rejects a large one.
func saturate[N int | int64 | uint64 | float64](n N) uint32 {
	return uint32(min(max(n, 0), math.MaxInt32))
}

const (
	mib           = 1 << 20
	defaultMemory = 512 * mib
)

// convertLimits converts the limits and the reservations that the file has. The plan adds the others.
func (c converter) convertLimits() {
	in := c.in
	limit := cmp.Or(in.Deploy.Resources.Limits, &types.Resource{})
	reserved := cmp.Or(in.Deploy.Resources.Reservations, &types.Resource{})

	c.spec.MemoryBytes = wholeMiB(max(limit.MemoryBytes, in.MemLimit))
	c.spec.MemoryReservationBytes = wholeMiB(max(reserved.MemoryBytes, in.MemReservation))
	c.out.HasMemoryLimit = c.spec.MemoryBytes != 0
	if !c.out.HasMemoryLimit && c.spec.MemoryReservationBytes > defaultMemory {
		c.spec.MemoryBytes = c.spec.MemoryReservationBytes
	}

	cpus := saturate(math.Ceil(max(float64(limit.NanoCPUs), float64(in.CPUS), float64(in.CPUCount))))
	c.out.HasCPULimit = cpus != 0
	c.spec.VcpuReservation = saturate(math.Ceil(float64(reserved.NanoCPUs)))
	c.spec.Vcpus = max(cpus, c.spec.VcpuReservation)

	c.spec.CpuShares = saturate(in.CPUShares)
	c.image.Guest.PidsLimit = saturate(cmp.Or(limit.Pids, in.PidsLimit))
}

// wholeMiB rounds a size up. A negative size means that there is no limit, as 0 does.
func wholeMiB(size types.UnitBytes) uint64 { return (uint64(max(size, 0)) + mib - 1) / mib * mib }

// convertDefaultMemory reads x-blixard.default_memory of the whole file.
func (c converter) convertDefaultMemory() {
	const key = "default_memory"
	values, _ := c.model.Extensions[extension].(mapping)
	if value, ok := values[key]; ok {
		c.errors.Add(c.within().at(extension, key), c.out.DefaultMemory.UnmarshalText(fmt.Append(nil, value)))
	}
}

func optionalDuration(d *types.Duration) *durationpb.Duration {
	if d == nil || *d == 0 {
		return nil
	}
	return durationpb.New(time.Duration(*d))
}

func (c converter) convertHealth() {
	in := c.in.HealthCheck
	if in == nil {
		return
	}
	health := &blixardv1.Health{
		Interval:      optionalDuration(in.Interval),
		Timeout:       optionalDuration(in.Timeout),
		StartPeriod:   optionalDuration(in.StartPeriod),
		StartInterval: optionalDuration(in.StartInterval),
	}
	if in.Retries != nil {
		health.UnhealthyThreshold = saturate(*in.Retries)
	}

	isNone := len(in.Test) > 0 && in.Test[0] == "NONE"
	switch {
	case in.Disable || isNone:
		health = &blixardv1.Health{Probe: &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}}
	case len(in.Test) > 0:
		argv := in.Test[1:]
		if in.Test[0] == "CMD-SHELL" {
			argv = append([]string{"/bin/sh", "-c"}, argv...)
		}
		health.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: argv}}
	}

	if proto.Size(health) > 0 {
		c.spec.Health = health
	}
}

func (c converter) convertRestart() {
	at := c.at("restart")
	policy, count, _ := strings.Cut(c.in.Restart, ":")
	attempts, err := strconv.ParseUint(cmp.Or(count, "0"), 10, 32)

	// compose-go has merged the two keys into the first, but leaves out what is invalid.
	if restart := c.in.Deploy.RestartPolicy; restart != nil {
		at = c.at("deploy", "restart_policy")
		policy = cmp.Or(restart.Condition, policy, "any")
		if restart.MaxAttempts != nil {
			attempts = *restart.MaxAttempts
		}
	}

	c.spec.MaxRestarts = saturate(attempts)
	switch policy {
	case "", "no", "none":
		c.spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	case "always", "unless-stopped", "any":
		c.spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	case "on-failure":
		c.spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	}

	isUnknown := c.spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_UNSPECIFIED
	hasUselessAttempts := attempts > 0 && policy != "on-failure"
	if err != nil || isUnknown || hasUselessAttempts {
		c.refuse(at, "the policy is not supported", "use no, always, unless-stopped or on-failure; only on-failure can have a number of attempts")
	}
}

// defaultStopGrace is that of Compose.
const defaultStopGrace = 10 * time.Second

func (c converter) convertStop() {
	grace := defaultStopGrace
	if given := c.in.StopGracePeriod; given != nil {
		grace = max(time.Duration(*given), time.Millisecond) // 0 is the default of the cluster
	}
	if most := vmspec.MaxGraceMs * time.Millisecond; grace > most {
		grace = most
		c.Notes = append(c.Notes, fmt.Sprintf("%s: a VM gets at most %g minutes to stop", c.at("stop_grace_period"), most.Minutes()))
	}
	c.spec.StopGrace = durationpb.New(grace)

	if c.in.StopSignal != "" && abi.ParseSignal(c.in.StopSignal) == 0 {
		c.allow(c.at("stop_signal"), c.in.StopSignal, "use a signal such as SIGQUIT")
	}
}

func (c converter) convertReplicas() {
	c.allow(c.at("deploy", "mode"), c.in.Deploy.Mode, "use replicas, which are spread over the hosts", "replicated")

	count := cmp.Or(c.in.Deploy.Replicas, c.in.Scale)
	if count == nil {
		return
	}
	c.out.Replicas = new(saturate(*count))
	if *count < 0 {
		c.refuse(c.at("deploy", "replicas"), "the number is negative", "use 0 or more")
	}
}

func (c converter) convertDependencies() {
	for _, name := range sortedKeys(c.in.DependsOn) {
		if c.model.Services[name].Name == "" {
			continue // an optional service may be missing
		}
		dependency := c.in.DependsOn[name]
		c.out.DependsOn = append(c.out.DependsOn, specfile.Dependency{
			Service:   name,
			Condition: specfile.Condition(dependency.Condition),
			Optional:  !dependency.Required,
			Restart:   dependency.Restart,
		})
	}
}

func (c converter) convertPlacement() {
	placement := c.in.Deploy.Placement
	c.spec.Require = map[string]string{}
	for _, constraint := range placement.Constraints {
		text := strings.ReplaceAll(constraint, " ", "")
		key, value, isEquation := strings.Cut(text, "==")
		label, isLabel := strings.CutPrefix(key, "node.labels.")
		isFirstUse := c.spec.Require[label] == ""
		if isEquation && isLabel && isFirstUse {
			c.spec.Require[label] = value
			continue
		}
		c.allow(c.at("deploy", "placement", "constraints", constraint), text,
			"give the hosts a label, and use node.labels.KEY == VALUE once for each key",
			"node.platform.os==linux", "node.platform.arch==x86_64")
	}

	for _, preference := range placement.Preferences {
		c.allow(c.at("deploy", "placement", "preferences"), preference.Spread, "use node.labels.zone", "node.labels.zone")
	}
}

var failureActions = map[string]blixardv1.FailureAction{
	"rollback": blixardv1.FailureAction_FAILURE_ACTION_ROLLBACK,
	"pause":    blixardv1.FailureAction_FAILURE_ACTION_PAUSE,
}

func (c converter) convertUpdate() {
	update := c.in.Deploy.UpdateConfig
	if update == nil {
		return
	}
	c.allow(c.at("deploy", "update_config", "failure_action"), update.FailureAction, "use rollback or pause", "rollback", "pause")

	c.out.Update = specfile.UpdateConfig{
		Delay:      time.Duration(update.Delay),
		Monitor:    time.Duration(update.Monitor),
		OnFailure:  failureActions[update.FailureAction],
		StartFirst: update.Order == "start-first",
	}
	if update.Parallelism != nil {
		c.out.Update.Parallelism = saturate(*update.Parallelism)
		if *update.Parallelism == 0 { // all replicas at once
			c.out.Update.Parallelism = saturate(c.in.GetScale())
		}
	}
}
