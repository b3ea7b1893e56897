package vm

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// DockerFlags are the rarer flags of 'docker run'. Most are other ways to write another flag.
type DockerFlags struct {
	PublishAll  bool           `short:"P" help:"Publish each exposed port at a free port of the hosts."`
	Expose      []string       `placeholder:"PORT" help:"Port or range for -P, besides those of the image. Repeatable."`
	IP          string         `name:"ip" placeholder:"ADDRESS" help:"IPv4 address in the first network (default: a free one)."`
	MacAddress  string         `placeholder:"MAC" help:"MAC address in the first network."`
	Mount       []string       `sep:"none" placeholder:"type=TYPE,src=NAME,dst=/PATH[,ro]" help:"Mount a volume, local files (bind) or a tmpfs. Repeatable."`
	VolumesFrom []string       `sep:"none" placeholder:"VM[:ro]" help:"Mount the volumes of another VM. Repeatable." predictor:"vm"`
	LabelFile   []string       `sep:"none" placeholder:"FILE" help:"File with one label per line. Repeatable." predictor:"file"`
	Cidfile     string         `placeholder:"FILE" help:"Write the name of the VM to a new file." predictor:"file"`
	StopSignal  string         `placeholder:"SIGNAL" help:"Signal that asks the program to end (default: that of the image, or TERM)."`
	StopTimeout *uint          `placeholder:"SECONDS" help:"Same as --stop-grace, in seconds."`
	CPUShares   uint32         `name:"cpu-shares" short:"c" placeholder:"N" help:"Weight of each vCPU while VMs compete for CPU time (default 1024)."`
	Quiet       bool           `short:"q" help:"Show no progress."`
	Platform    string         `hidden:"" help:"Guests are always linux/amd64."`
	MemorySwap  *specfile.Size `hidden:"" help:"A VM has no swap space."`

	MemoryReservation specfile.Size `hidden:"" help:"The host reserves all memory of a VM, so this is the least value of --memory."`
}

// leastDockerMemory is the smallest value of --memory that Docker accepts, in bytes.
const leastDockerMemory = 6 << 20

// translateFlags replaces the flags that are other ways to write another flag.
func (c *RunCmd) translateFlags() error {
	if c.StopTimeout != nil {
		c.StopGrace = max(time.Duration(min(*c.StopTimeout, 1e6))*time.Second, time.Millisecond) // 0 is the default of the cluster
	}
	if c.StopSignal != "" && abi.ParseSignal(c.StopSignal) == 0 {
		return failure.Usagef("--stop-signal %s: want a signal such as HUP, SIGUSR1 or 15", c.StopSignal)
	}
	for i, name := range c.Network {
		if name == "host" || strings.HasPrefix(name, "container:") {
			return &failure.Failure{Code: failure.ExitUsage, What: "--network " + name + " is not supported",
				Why: "a VM has its own kernel, and shares no network interface", Next: "publish ports with -p; VMs of one network find each other by name"}
		}
		if name == "bridge" {
			c.Network[i] = defaultNetwork
		}
	}
	for _, text := range c.Mount {
		if err := c.translateMount(text); err != nil {
			return err
		}
	}
	if n := max(c.Memory, c.MemoryReservation).MiB(); n >= leastDockerMemory {
		return &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("%d MiB of memory are too much", n),
			Why: "a number without a unit means MiB, and not bytes as in Docker", Next: fmt.Sprintf("write %dm for %d bytes", (n+1<<20-1)>>20, n)}
	}
	if c.MemorySwap != nil && *c.MemorySwap != c.Memory {
		return &failure.Failure{Code: failure.ExitUsage, What: "--memory-swap differs from --memory",
			Why: "a VM has no swap space", Next: "use a larger --memory"}
	}
	switch {
	case c.Memory == 0 && c.MemoryReservation > 512<<20:
		c.Memory = c.MemoryReservation
	case c.Memory != 0 && c.MemoryReservation > c.Memory:
		return failure.Usagef("--memory-reservation is larger than --memory")
	}
	if _, err := os.Lstat(c.Cidfile); err == nil {
		return failure.Usagef("--cidfile %s: the file exists", c.Cidfile)
	}
	return draft.CheckPlatform(c.Platform)
}

// warnWithoutCPUWeights warns if the host of a VM can't apply its CPU shares.
func warnWithoutCPUWeights(s *session.Session, vm *blixardv1.VM) {
	host := vm.GetStatus().GetNode()
	if vm.GetSpec().GetCpuShares() == 0 || host == "" {
		return
	}
	node, err := s.API.Node.GetNode(s.Context(), &blixardv1.GetNodeRequest{Name: host})
	if err == nil && !slices.Contains(node.GetStatus().GetCgroupControllers(), "cpu") {
		fmt.Fprintf(s.Err, "Warning: --cpu-shares has no effect on %s, which lacks the cgroup controller cpu: see 'blixard node get %[1]s'.\n", host)
	}
}

// translateMount adds a value of --mount to --volume or --tmpfs.
func (c *RunCmd) translateMount(text string) error {
	kind, source, target, options := "volume", "", "", []string{}
	for field := range strings.SplitSeq(text, ",") {
		switch key, value, _ := strings.Cut(field, "="); key {
		case "type":
			kind = value
		case "source", "src":
			source = value
		case "target", "dst", "destination":
			target = value
		case "readonly", "ro", "volume-nocopy":
			isSet, err := strconv.ParseBool(cmp.Or(value, "true"))
			if err != nil {
				return failure.Usagef("--mount %s: want true or false for %s", text, key)
			}
			if isSet {
				options = append(options, cmp.Or(map[string]string{"volume-nocopy": "nocopy"}[key], "ro"))
			}
		case "tmpfs-size", "tmpfs-mode":
			options = append(options, strings.TrimPrefix(field, "tmpfs-"))
		default:
			return failure.Usagef("--mount %s: the option %q is not supported", text, key)
		}
	}
	flag := strings.TrimSuffix(target+":"+strings.Join(options, ","), ":")
	switch {
	case kind == "tmpfs" && source == "":
		c.Tmpfs = append(c.Tmpfs, flag)
	case kind == "volume" && flag == target && source == "":
		c.Volume = append(c.Volume, target)
	case kind == "volume" && vmspec.ValidateName(source) == nil:
		c.Volume = append(c.Volume, source+":"+flag)
	case kind == "bind" && source != "":
		if _, err := os.Stat(source); err != nil {
			return failure.Usagef("--mount %s: %v", text, err)
		}
		if !path.IsAbs(source) {
			source = "./" + source
		}
		c.Volume = append(c.Volume, source+":"+flag)
	default:
		return failure.Usagef("--mount %s: want type=volume with a name, type=bind with a path, or type=tmpfs without a source", text)
	}
	return nil
}

// applyDockerFlags sets the labels, ports and addresses. Ports without a host port get a random one.
func (c *RunCmd) applyDockerFlags(d *draft.VM) error {
	labels, err := readLines("--label-file", c.LabelFile)
	if err != nil {
		return err
	}
	d.Labels, d.Annotations = docker.ParseLabels(append(labels, c.Label...))
	if _, err := parsePorts(withHostPorts(c.Expose, &draft.Ports{})); err != nil {
		return err
	}
	if c.IP+c.MacAddress != "" {
		if slices.Contains(c.Network, noNetwork) {
			return failure.Usagef("--network none can't be combined with addresses")
		}
		if len(d.Spec.Interfaces) == 0 {
			d.Spec.Interfaces = parseInterfaces([]string{defaultNetwork})
		}
		first := d.Spec.Interfaces[0]
		first.Address, first.Mac = cmp.Or(c.IP, first.Address), c.MacAddress
	}
	return c.publish(d, withHostPorts(c.Publish, &draft.Ports{}))
}

func (c *RunCmd) publish(d *draft.VM, ports []string) error {
	if len(ports) > 0 && slices.Contains(c.Network, noNetwork) {
		return failure.Usagef("--network none can't be combined with other networks, ports or aliases")
	}
	return (&SpecFlags{Port: ports}).applyNetworks(d.Spec)
}

// completeDraft pulls the image, and applies the flags that depend on the cluster.
func (c *RunCmd) completeDraft(s *session.Session, d *draft.VM) error {
	written := d.Spec.GetImage()
	image, err := findImage(s, written, blixardv1.PullPolicy(blixardv1.PullPolicy_value["PULL_POLICY_"+strings.ToUpper(c.Pull)]))
	if err != nil {
		return err
	}
	if h := d.Spec.Health; h != nil && h.Probe == nil && image.GetSpec().GetContainer().GetHealth() == nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "the flags set the timing of a health check, but the VM has no check",
			Why: "the image " + written.Reference + " has no HEALTHCHECK", Next: "add --health-cmd COMMAND, or remove the flags"}
	}
	if err := c.addVolumesOfVMs(s, d); err != nil {
		return err
	}
	if err := addLocalMounts(s, d, c.localMounts); err != nil {
		return err
	}
	ports := c.Publish
	if c.PublishAll {
		for _, exposed := range slices.Concat(image.GetSpec().GetContainer().GetExposedPorts(), c.Expose) {
			isSame := func(p string) bool {
				return strings.HasSuffix(":"+strings.TrimSuffix(p, "/tcp"), ":"+strings.TrimSuffix(exposed, "/tcp"))
			}
			if !slices.ContainsFunc(ports, isSame) {
				ports = append(ports, exposed)
			}
		}
	}
	if !slices.ContainsFunc(ports, lacksHostPort) {
		return nil
	}
	return c.publish(d, withHostPorts(ports, draft.PortsOf(s)))
}

// findImage pulls an image. If the reference is the id of an image, findImage completes it instead.
func findImage(s *session.Session, written *blixardv1.ContainerImage, policy blixardv1.PullPolicy) (*blixardv1.Image, error) {
	if id := strings.TrimPrefix(written.Reference, "sha256:"); session.IsImageID(id) {
		if image, err := s.GetImage(written.Reference); err == nil && strings.HasPrefix(image.Uid, id) {
			written.Reference = "sha256:" + image.Uid
			return image, nil
		}
	}
	return draft.PullImage(s, written.Reference, policy)
}

func (c *RunCmd) addVolumesOfVMs(s *session.Session, d *draft.VM) error {
	for _, text := range c.VolumesFrom {
		name, options, _ := strings.Cut(text, ":")
		readOnly, _, err := parseMountOptions(text, options, false)
		if err != nil {
			return err
		}
		other, err := s.GetVM(name)
		if err != nil {
			return err
		}
		for _, m := range other.EffectiveSpec.Volumes {
			isTaken := slices.ContainsFunc(d.Spec.Volumes, func(o *blixardv1.VolumeMount) bool { return o.MountPoint == m.MountPoint })
			if m.MountPoint != "" && !isTaken {
				m.Disk, m.ReadOnly = fmt.Sprint("other-", len(d.Spec.Volumes)), m.ReadOnly || readOnly
				d.Spec.Volumes = append(d.Spec.Volumes, m)
			}
		}
		c.addLocalMountsOf(other, d, readOnly)
	}
	return nil
}

// lacksHostPort reports whether a value of -p is GUEST, :GUEST or ADDRESS::GUEST, or has the host port 0.
func lacksHostPort(text string) bool {
	host := ":" + text[:strings.LastIndex(text, ":")+1]
	return host == ":" || strings.HasSuffix(host, "::") || strings.HasSuffix(host, ":0:")
}

// withHostPorts completes the values of -p that lack a host port, with free ones.
func withHostPorts(flags []string, free *draft.Ports) (complete []string) {
	for _, text := range flags {
		at := strings.LastIndex(text, ":")
		if r, err := specfile.ParsePortRange(text[at+1:]); err == nil && lacksHostPort(text) && r.Count < draft.FreePorts {
			address := text[:strings.LastIndex(text[:max(at, 0)], ":")+1]
			text = address + specfile.FormatPorts(free.Take(max(r.Count, 1)), r.Count) + ":" + text[at+1:]
		}
		complete = append(complete, text)
	}
	return complete
}

func writeNewFile(name, content string) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return err
	}
	_, err = f.WriteString(content)
	return cmp.Or(err, f.Close())
}
