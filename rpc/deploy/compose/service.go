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

// keysOfFields has the keys of a service from which a field of its spec can come.
var keysOfFields = map[string]string{
	"image.reference": "image", "image.args": "command", "image.env": "environment", "image.user": "user", "image.working_dir": "working_dir",
	"image.files": "volumes", "image.volumes": "volumes", "image.size": extension, "image.guest.hostname": "hostname", "image.guest.tmpfs": "tmpfs",
	"image.guest.extra_hosts": "extra_hosts", "image.guest.dns": "dns", "image.guest.ulimits": "ulimits", "image.guest.sysctls": "sysctls",
	"image.guest.cap_add": "cap_add", "image.guest.cap_drop": "cap_drop", "volumes": "volumes", "secrets": "secrets", "labels": "labels",
	"interfaces": "networks", "interfaces[0].ports": "ports", "health": "healthcheck", "stop_grace": "stop_grace_period", "memory": "mem_limit",
	"vcpus": "cpus", "require": "deploy", "copies": extension, "hypervisor": extension, "on_host_loss": extension,
}

func (s scope) convertService(in types.ServiceConfig) *specfile.Service {
	in.Deploy = cmp.Or(in.Deploy, &types.DeployConfig{})
	image := &blixardv1.ContainerImage{
		Reference: cmp.Or(in.Image, strings.ToLower(s.Name+"-"+in.Name)), Entrypoint: in.Entrypoint, Args: in.Command, WorkingDir: in.WorkingDir,
		User: in.User, Terminal: in.Tty, KeepInput: in.StdinOpen, StopSignal: in.StopSignal,
	}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}}
	c := converter{s, in, &specfile.Service{VM: specfile.VM{Name: in.Name, Spec: spec}, Position: s.at()}, spec, image}
	for _, convert := range []func(){
		c.convertImage, c.convertBuild, c.convertVariables, c.convertGuest, c.convertLimits, c.convertHealth, c.convertRestart,
		c.convertDeploy, c.convertNetworks, c.convertVolumes, c.convertSecrets,
	} {
		convert()
	}
	for _, from := range []struct {
		scope
		extensions types.Extensions
	}{{s.within(), s.model.Extensions}, {s, in.Extensions}} {
		from.readExtension(from.extensions, spec, "copies", "hypervisor", "on_host_loss")
		from.readExtension(from.extensions, image, "size")
	}
	if proto.Size(image.Guest) == 0 {
		image.Guest = nil
	}
	lines := map[string]int{"": c.out.Position.Line}
	for field, key := range keysOfFields {
		if at := s.at(key); at.File == c.out.Position.File {
			lines[field] = at.Line
		}
	}
	c.out.SetLines(c.out.Position.File, lines)
	return c.out
}

func (c converter) allowPlatform(at specfile.Position, platform string) {
	c.allow(at, platform, "use an image for linux/amd64", "linux", "linux/amd64", "linux/x86_64", "amd64")
}

func (c converter) convertImage() {
	in := c.in
	c.allowPlatform(c.at("platform"), in.Platform)
	c.allow(c.at("pull_policy"), in.PullPolicy, "use always, or 'blixard deploy --pull'", "always", "never", "missing", "if_not_present", "build")
	c.out.Pull = blixardv1.PullPolicy(blixardv1.PullPolicy_value["PULL_POLICY_"+strings.ToUpper(in.PullPolicy)])
	if in.Entrypoint != nil && strings.Join(in.Entrypoint, "") == "" {
		c.image.Entrypoint = in.Command
		c.image.Args = nil
		if len(in.Command) == 0 {
			c.refuse(c.at("entrypoint"), "an empty entrypoint also removes the command of the image", "add command")
		}
	}
}

func (c converter) convertVariables() {
	own := types.Mapping{}
	env := types.Mapping{}
	labels := types.Mapping{}
	for name, value := range c.in.Environment.Resolve(c.model.Environment.Resolve) {
		if value != nil {
			own[name] = *value
		}
	}
	for _, file := range c.in.EnvFiles {
		if err := c.readVariables(file, env, c.model.Environment.Clone().Merge(own)); bool(file.Required) || !errors.Is(err, fs.ErrNotExist) {
			c.errors.Add(c.at("env_file", filepath.Base(file.Path)), err)
		}
	}
	maps.DeleteFunc(env, func(name, _ string) bool { _, isOwn := c.in.Environment[name]; return isOwn })
	c.image.Env = own.Merge(env)
	for _, path := range c.in.LabelFiles {
		c.errors.Add(c.at("label_file", filepath.Base(path)), c.readVariables(types.EnvFile{Path: path}, labels, nil))
	}
	maps.Copy(labels, c.in.Deploy.Labels)
	maps.Copy(labels, c.in.Labels)
	c.out.Labels, c.out.Annotations = SplitLabels(labels)
	maps.Copy(c.out.Annotations, c.in.Annotations)
}

func (c converter) convertGuest() {
	in := c.in
	g := &blixardv1.GuestOptions{
		Hostname: in.Hostname, DomainName: in.DomainName, ExtraHosts: hostList(in.ExtraHosts), Dns: in.DNS, DnsSearch: in.DNSSearch,
		DnsOptions: in.DNSOpts, Tmpfs: in.Tmpfs, ReadOnly: in.ReadOnly, Ulimits: ulimitList(in.Ulimits), ShmSizeBytes: uint64(in.ShmSize),
		Init: in.Init != nil && *in.Init, Groups: in.GroupAdd, Sysctls: in.Sysctls.Values(),
	}
	if !in.Privileged {
		g.CapAdd = in.CapAdd
		g.CapDrop = in.CapDrop
	}
	for _, option := range in.SecurityOpt {
		switch name, value, _ := strings.Cut(strings.Replace(option, "=", ":", 1), ":"); {
		case name == "no-new-privileges":
			g.NoNewPrivileges = value != "false"
		case value != "unconfined" && value != "disable":
			c.refuse(c.at("security_opt", option), ownKernel+", which applies no profile of seccomp, AppArmor or SELinux", "remove the option")
		}
	}
	c.image.Guest = g
}

func hostList(hosts types.HostsList) []string { return slices.Sorted(slices.Values(hosts.AsList(":"))) }

func ulimitList(limits map[string]*types.UlimitsConfig) (list []string) {
	for _, name := range sortedKeys(limits) {
		l := limits[name]
		list = append(list, fmt.Sprintf("%s=%d:%d", name, cmp.Or(l.Single, l.Soft), cmp.Or(l.Single, l.Hard)))
	}
	return list
}

// saturate converts a number without an overflow, so that the validation of the spec rejects a large one.
func saturate[N int | int64 | uint64 | float64](n N) uint32 {
	return uint32(min(max(n, 0), math.MaxInt32))
}

// convertLimits sizes the VM. A host reserves all of that, so a reservation only raises the defaults.
func (c converter) convertLimits() {
	const mib, defaultMemory = 1 << 20, 512 << 20
	in := c.in
	limit := cmp.Or(in.Deploy.Resources.Limits, &types.Resource{})
	reserved := cmp.Or(in.Deploy.Resources.Reservations, &types.Resource{})
	memory := max(limit.MemoryBytes, in.MemLimit, 0)
	if least := max(reserved.MemoryBytes, in.MemReservation); least > cmp.Or(memory, defaultMemory) {
		memory = least
	}
	c.spec.MemoryBytes = (uint64(memory) + mib - 1) / mib * mib
	c.spec.Vcpus = saturate(math.Ceil(max(float64(limit.NanoCPUs), float64(in.CPUS), float64(in.CPUCount), float64(reserved.NanoCPUs))))
	c.spec.CpuShares, c.image.Guest.PidsLimit = saturate(in.CPUShares), saturate(cmp.Or(limit.Pids, in.PidsLimit))
}

func optionalDuration(d *types.Duration) *durationpb.Duration {
	if d == nil || *d == 0 {
		return nil
	}
	return durationpb.New(time.Duration(*d))
}

func (c converter) convertHealth() {
	in := cmp.Or(c.in.HealthCheck, &types.HealthCheckConfig{})
	h := &blixardv1.Health{
		Interval: optionalDuration(in.Interval), Timeout: optionalDuration(in.Timeout), StartPeriod: optionalDuration(in.StartPeriod),
		StartInterval: optionalDuration(in.StartInterval), UnhealthyThreshold: saturate(*cmp.Or(in.Retries, new(uint64))),
	}
	switch {
	case in.Disable || len(in.Test) > 0 && in.Test[0] == "NONE":
		h = &blixardv1.Health{Probe: &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}}
	case len(in.Test) > 0:
		argv := in.Test[1:]
		if in.Test[0] == "CMD-SHELL" {
			argv = append([]string{"/bin/sh", "-c"}, argv...)
		}
		h.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: argv}}
	}
	if proto.Size(h) > 0 {
		c.spec.Health = h
	}
}

func (c converter) convertRestart() {
	at := c.at("restart")
	policy, count, _ := strings.Cut(c.in.Restart, ":")
	attempts, err := strconv.ParseUint(cmp.Or(count, "0"), 10, 32)
	if p := c.in.Deploy.RestartPolicy; p != nil {
		at = c.at("deploy", "restart_policy")
		policy = cmp.Or(p.Condition, "any")
		attempts = *cmp.Or(p.MaxAttempts, new(uint64))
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
	if err != nil || c.spec.RestartPolicy == 0 || attempts > 0 && policy != "on-failure" {
		c.refuse(at, "the policy is not supported", "use no, always, unless-stopped or on-failure; only on-failure can have a number of attempts")
	}
	c.spec.StopGrace = durationpb.New(10 * time.Second)
	if grace := c.in.StopGracePeriod; grace != nil {
		c.spec.StopGrace = durationpb.New(max(time.Duration(*grace), time.Millisecond)) // 0 is the default of the cluster
	}
	if c.in.StopSignal != "" && abi.ParseSignal(c.in.StopSignal) == 0 {
		c.allow(c.at("stop_signal"), c.in.StopSignal, "use a signal such as SIGQUIT")
	}
}

func (c converter) convertDeploy() {
	d := c.in.Deploy
	c.allow(c.at("deploy", "mode"), d.Mode, "use replicas, which are spread over the hosts", "replicated")
	if n := cmp.Or(d.Replicas, c.in.Scale); n != nil {
		c.out.Replicas = new(saturate(*n))
		if *n < 0 {
			c.refuse(c.at("deploy", "replicas"), "the number is negative", "use 0 or more")
		}
	}
	for _, name := range sortedKeys(c.in.DependsOn) {
		if on := c.in.DependsOn[name]; c.model.Services[name].Name != "" { // an optional one may be missing
			c.out.DependsOn = append(c.out.DependsOn,
				specfile.Dependency{Service: name, Condition: specfile.Condition(on.Condition), Optional: !on.Required, Restart: on.Restart})
		}
	}
	c.spec.Require = map[string]string{}
	for _, constraint := range d.Placement.Constraints {
		text := strings.ReplaceAll(constraint, " ", "")
		key, value, isEqual := strings.Cut(text, "==")
		if label, ok := strings.CutPrefix(key, "node.labels."); ok && isEqual && c.spec.Require[label] == "" {
			c.spec.Require[label] = value
		} else {
			c.allow(c.at("deploy", "placement", "constraints", constraint), text, "give the hosts a label, and use node.labels.KEY == VALUE once for each key",
				"node.platform.os==linux", "node.platform.arch==x86_64")
		}
	}
	for _, p := range d.Placement.Preferences {
		c.allow(c.at("deploy", "placement", "preferences"), p.Spread, "use node.labels.zone", "node.labels.zone")
	}
	if u := d.UpdateConfig; u != nil {
		c.allow(c.at("deploy", "update_config", "failure_action"), u.FailureAction, "use rollback or pause", "rollback", "pause")
		c.out.Update = specfile.UpdateConfig{Delay: time.Duration(u.Delay), Monitor: time.Duration(u.Monitor), NoRollback: u.FailureAction == "pause"}
		if u.Parallelism != nil {
			c.out.Update.Parallelism = cmp.Or(saturate(*u.Parallelism), saturate(c.in.GetScale())) // 0 means all
		}
		c.out.Update.StartFirst = u.Order == "start-first"
	}
}
