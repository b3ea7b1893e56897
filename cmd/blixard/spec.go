package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// A draft is a VM as its user described it. The artifacts of its spec are still unresolved
// references, such as file paths.
type draft struct {
	name string
	spec *logv1.VMSpec
	refs []ref
	// hasNewFlake: a flag has named the flake, so it must be evaluated.
	hasNewFlake bool
	takeOver    *blixardv1.TakeOver
	// existing is the VM that the draft updates, or nil.
	existing *blixardv1.VM
}

// draftOf returns an existing VM as its user wrote it.
func draftOf(vm *blixardv1.VM) (*draft, error) {
	spec, bad := resource.SpecRecord(vm.GetSpec(), false)
	if bad != nil {
		return nil, validationFailure(bad)
	}
	spec.Labels = vm.GetLabels()
	return &draft{name: vm.GetName(), spec: spec, existing: vm}, nil
}

// publicSpec returns the spec for the API. The spec is checked first, so that an error names the
// field as a spec file does, and so that the conversion loses nothing.
func (d *draft) publicSpec() (*blixardv1.VMSpec, error) {
	if bad := vmspec.ValidateVM(d.name, d.spec); bad != nil {
		return nil, validationFailure(bad)
	}
	return resource.Spec(d.spec), nil
}

// ref is an unresolved reference to an artifact.
type ref struct {
	field    string // for errors: "kernel", "specs.yaml:4: image.kernel"
	text     string // a path, sha256:DIGEST or a name in the cluster
	base     string // base of relative paths; empty for the working directory
	folder   bool   // may be a directory with a flake, which is packed
	maxBytes int64  // 0 means no limit
	kernel   bool   // a local file must be a kernel; hosts check uploaded images
	disk     bool   // a local file must be an image that a VM can have as a disk
	target   *logv1.Artifact
	image    *blixardv1.ImageRef // instead of target
}

func (r ref) setDigest(digest string, size uint64) {
	if r.image != nil {
		r.image.Digest, r.image.SizeBytes = digest, size
		return
	}
	r.target.Digest, r.target.Size = digest, size
}

func (r ref) localPath() string {
	if filepath.IsAbs(r.text) {
		return r.text
	}
	return filepath.Join(r.base, r.text)
}

func (d *draft) referArtifact(field, text, base string) *logv1.Artifact {
	a := &logv1.Artifact{}
	d.refs = append(d.refs, ref{field: field, text: text, base: base, target: a})
	return a
}

func (d *draft) referImage(field, text, base string) *blixardv1.ImageRef {
	a := &blixardv1.ImageRef{}
	d.refs = append(d.refs, ref{field: field, text: text, base: base, image: a})
	return a
}

// draftFromFlags returns the VM that the flags describe. draftFromFlags checks only the flags
// themselves; the spec is validated later.
func (c *VMCreateCmd) draftFromFlags() (*draft, error) {
	if c.Name == "" {
		return nil, failure.Usagef("a VM needs a name, or -f FILE")
	}
	d := &draft{name: c.Name, spec: &logv1.VMSpec{}, takeOver: parseTakeOver(c.TakeOver, c.Name)}
	if err := c.SpecFlags.applyFlags(d, "--restart", c.Restart); err != nil {
		return nil, err
	}
	if err := c.SpecFlags.applySource(d, c.Argv); err != nil {
		return nil, err
	}
	if err := c.setFields(d); err != nil {
		return nil, err
	}
	if d.spec.Source == nil {
		return nil, failure.Usagef("a VM needs one of --image NAME, --flake REF, --kernel FILE, --process -- PROGRAM and -f FILE")
	}
	return d, nil
}

// applyFlags applies the flags to a draft, except for those of applySource.
func (c *SpecFlags) applyFlags(d *draft, policyFlag, policy string) (err error) {
	s := d.spec
	setIfGiven(&s.Vcpus, c.Vcpus)
	setIfGiven(&s.MemoryMib, c.Memory)
	setIfGiven(&s.Priority, c.Priority)
	setIfGiven(&s.Warm, c.Warm)
	setIfGiven(&s.Prebuild, c.Prebuild)
	s.Labels = mergeMaps(s.Labels, c.Label)
	s.Require = mergeMaps(s.Require, c.Require)
	if c.Lease != nil {
		if s.LeaseMs, err = toMilliseconds("--lease", *c.Lease); err != nil {
			return err
		}
	}
	if c.StopGrace != nil {
		if s.StopGraceMs, err = toMilliseconds("--stop-grace", *c.StopGrace); err != nil {
			return err
		}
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
	if err := c.applyShares(s); err != nil {
		return err
	}
	if c.Health != "" {
		if s.Health, err = healthFlag(c.Health, s.Health); err != nil {
			return err
		}
	}
	if err := enumFlag(&s.Hypervisor, "--hypervisor", c.Hypervisor); err != nil {
		return err
	}
	if err := enumFlag(&s.Machine, "--machine", c.Machine); err != nil {
		return err
	}
	if err := enumFlag(&s.Restart, policyFlag, policy); err != nil {
		return err
	}
	if err := enumFlag(&s.OnUpdate, "--on-update", c.OnUpdate); err != nil {
		return err
	}
	return enumFlag(&s.OnHostLoss, "--on-host-loss", c.OnHostLoss)
}

// healthFlag parses --health, and keeps the timing fields of old.
func healthFlag(text string, old *logv1.Health) (*logv1.Health, error) {
	h := &logv1.Health{}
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
			return nil, failure.Usagef("--health %s: want a port, as in %s://127.0.0.1:8080", text, u.Scheme)
		}
	}
	switch {
	case text == "process":
		h.Probe = &logv1.Health_Process{Process: &logv1.ProcessProbe{}}
	case text == "agent":
		h.Probe = &logv1.Health_Agent{Agent: &logv1.AgentProbe{}}
	case u.Scheme == "tcp" && u.Path == "":
		h.Probe = &logv1.Health_Tcp{Tcp: &logv1.TCPProbe{Host: u.Hostname(), Port: uint32(port)}}
	case u.Scheme == "http":
		h.Probe = &logv1.Health_Http{Http: &logv1.HTTPProbe{Host: u.Hostname(), Port: uint32(port), Path: u.RequestURI()}}
	default:
		return nil, failure.Usagef("--health %s: want agent, tcp://HOST:PORT, http://HOST:PORT/PATH or process", text)
	}
	return h, nil
}

func setIfGiven[T any](field *T, flag *T) {
	if flag != nil {
		*field = *flag
	}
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
func (c *SpecFlags) applySource(d *draft, argv []string) error {
	image := c.Kernel != "" || c.Initrd != "" || c.Cmdline != nil || len(c.Disk) > 0
	switch {
	case c.Image != "" && (image || c.Process || c.Flake != ""):
		return failure.Usagef("--image cannot be combined with --kernel, --initrd, --cmdline, --disk, --flake or --process")
	case c.Image != "":
		i := cmp.Or(d.spec.GetContainer(), &logv1.ContainerImage{}) // an update keeps the other fields
		i.Reference, i.Env = c.Image, mergeMaps(i.Env, c.Env)
		if len(argv) > 0 {
			i.Args = argv
		}
		d.spec.Source = &logv1.VMSpec_Container{Container: i}
		return nil
	case c.Flake != "" && (image || c.Process):
		return failure.Usagef("--flake cannot be combined with --kernel, --initrd, --cmdline, --disk or --process")
	case c.Process && image:
		return failure.Usagef("--process cannot be combined with --kernel, --initrd, --cmdline or --disk")
	case c.Process && len(argv) == 0:
		return failure.Usagef("--process needs a program after --: --process -- /bin/sleep 1000")
	case !c.Process && len(argv) > 0:
		return failure.Usagef("unexpected argument %s; to run a program, use --image NAME -- PROGRAM", argv[0])
	case !c.Process && len(c.Env) > 0:
		return failure.Usagef("--env is for --image and --process only")
	case c.Process:
		d.spec.Source = &logv1.VMSpec_Process{Process: &logv1.Process{Argv: argv, Env: c.Env}}
	case c.Flake != "":
		if d.spec.GetFlake().GetConfig() != nil { // earlier flags have only repeated the old flake
			d.spec.Vcpus, d.spec.MemoryMib, d.spec.Hypervisor = 0, 0, 0
			sizes := SpecFlags{Vcpus: c.Vcpus, Memory: c.Memory, Hypervisor: c.Hypervisor}
			if err := sizes.applyFlags(d, "", ""); err != nil {
				return err
			}
		}
		d.hasNewFlake = true
		return d.setFlake("--flake", c.Flake)
	case image:
		return c.applyBootImage(d)
	}
	return nil
}

func (c *SpecFlags) applyBootImage(d *draft) error {
	i := d.spec.GetImage()
	if i == nil {
		if c.Kernel == "" {
			return failure.Usagef("--initrd, --cmdline and --disk need --kernel")
		}
		i = &logv1.Image{}
		d.spec.Source = &logv1.VMSpec_Image{Image: i}
	}
	setIfGiven(&i.Cmdline, c.Cmdline)
	if c.Kernel != "" {
		i.Kernel = d.referArtifact("--kernel", c.Kernel, "")
		d.refs[len(d.refs)-1].kernel = true
	}
	if c.Initrd != "" {
		i.Initrd = d.referArtifact("--initrd", c.Initrd, "")
	}
	for _, text := range c.Disk {
		disk, err := d.parseDisk(text)
		if err != nil {
			return err
		}
		i.Disks = append(i.Disks, disk)
	}
	return nil
}

// applyNetworks applies --network and --port. Ports belong to the user interface, which is added if
// it is missing.
func (c *SpecFlags) applyNetworks(s *logv1.VMSpec) error {
	if len(c.Network) == 0 && len(c.Port) == 0 {
		return nil
	}
	if len(c.Network) > 0 {
		s.Networks = nil
	}
	for _, text := range c.Network {
		name, address, _ := strings.Cut(text, ",")
		n := &logv1.Interface{Kind: &logv1.Interface_Network{Network: name}, Address: address}
		if name == userNetwork {
			n.Kind = &logv1.Interface_User{User: &logv1.UserInterface{}}
		}
		s.Networks = append(s.Networks, n)
	}
	if len(c.Port) == 0 {
		return nil
	}
	i := slices.IndexFunc(s.Networks, func(n *logv1.Interface) bool { return n.GetUser() != nil })
	if i < 0 {
		i = len(s.Networks)
		s.Networks = append(s.Networks, &logv1.Interface{Kind: &logv1.Interface_User{User: &logv1.UserInterface{}}})
	}
	s.Networks[i].Ports = nil
	for _, text := range c.Port {
		p, err := parsePort(text)
		if err != nil {
			return failure.Usagef("-p %s: %v", text, err)
		}
		s.Networks[i].Ports = append(s.Networks[i].Ports, p)
	}
	return nil
}

// userNetwork is the value of --network that selects the hypervisor's NAT.
const userNetwork = "user"

// parsePort reads [ADDRESS:]HOST:GUEST[/tcp|/udp].
func parsePort(text string) (*logv1.PortForward, error) {
	p := &logv1.PortForward{}
	rest, protocol, said := strings.Cut(text, "/")
	switch {
	case protocol == "udp":
		p.Protocol = logv1.Protocol_PROTOCOL_UDP
	case protocol == "tcp":
		p.Protocol = logv1.Protocol_PROTOCOL_TCP
	case said:
		return nil, fmt.Errorf("%q is neither tcp nor udp", protocol)
	}
	words := strings.Split(rest, ":")
	if len(words) == 3 {
		p.Address, words = words[0], words[1:]
	}
	if len(words) != 2 {
		return nil, errors.New("want [ADDRESS:]HOST:GUEST[/udp], such as 8080:80")
	}
	for i, to := range []*uint32{&p.HostPort, &p.GuestPort} {
		n, err := strconv.ParseUint(words[i], 10, 16)
		if err != nil || n == 0 {
			return nil, fmt.Errorf("%q is not a port", words[i])
		}
		*to = uint32(n)
	}
	return p, nil
}

// setFlake parses REF[#ATTR] as Nix does. A local directory is packed and uploaded; the hosts fetch
// any other reference.
func (d *draft) setFlake(flag, text string) error {
	where, attribute, _ := strings.Cut(text, "#")
	f := &logv1.Flake{Attribute: attribute}
	d.spec.Source = &logv1.VMSpec_Flake{Flake: f}
	path, local := localFlake(where)
	if !local {
		if !strings.Contains(where, ":") {
			next := "write a directory as ./" + where
			if strings.Contains(where, "/") {
				next += ", or github:" + where
			}
			return &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("%s %s: this is neither a directory nor a remote flake", flag, text), Next: next}
		}
		f.From = &logv1.Flake_Ref{Ref: where}
		return nil
	}
	a := d.referArtifact(flag, path, "")
	d.refs[len(d.refs)-1].folder = true
	f.From = &logv1.Flake_Packed{Packed: a}
	return nil
}

// localFlake returns the directory of a flake reference, and reports whether the reference is local.
func localFlake(ref string) (string, bool) {
	path, said := strings.CutPrefix(ref, "path:")
	if said || path == "" || path == "." || path == ".." ||
		strings.HasPrefix(path, "./") || strings.HasPrefix(path, "../") || strings.HasPrefix(path, "/") {
		return cmp.Or(path, "."), true
	}
	return ref, false
}

// parseDisk parses name=N[,source=WHAT][,size=MIB][,ro].
func (d *draft) parseDisk(text string) (*logv1.Disk, error) {
	disk := &logv1.Disk{}
	for part := range strings.SplitSeq(text, ",") {
		key, value, given := strings.Cut(part, "=")
		switch {
		case key == "ro" && !given:
			disk.ReadOnly = true
		case key == "name" && given:
			disk.Name = value
		case key == "source" && given:
			disk.Source = d.referArtifact("--disk source", value, "")
			d.refs[len(d.refs)-1].disk = true
		case key == "size" && given:
			n, err := strconv.ParseUint(value, 10, 64)
			if err != nil {
				return nil, failure.Usagef("--disk %s: size=%s is not a number of MiB", text, value)
			}
			disk.SizeMib = n
		default:
			return nil, failure.Usagef("--disk %s: %q is not one of name=N, source=IMAGE, size=MIB, ro", text, part)
		}
	}
	return disk, nil
}

func toMilliseconds(flag string, d time.Duration) (uint32, error) {
	ms := d.Milliseconds()
	if d < 0 || ms > 1<<32-1 || d != time.Duration(ms)*time.Millisecond {
		return 0, failure.Usagef("%s %s: want whole milliseconds, from 1ms to 1193h", flag, d)
	}
	return uint32(ms), nil
}

// enumFlag sets an enum field from the value of a flag, unless that is empty.
func enumFlag[E interface {
	~int32
	protoEnum
}](field *E, flag, text string) error {
	if text == "" {
		return nil
	}
	n, ok := enumByName((*field).Descriptor(), text)
	if !ok {
		return failure.Usagef("%s %s: want %s", flag, text, enumNames((*field).Descriptor()))
	}
	*field = E(n)
	return nil
}

func (r ref) usageError(format string, args ...any) error {
	return failure.Usagef("%s %s: %s", r.field, r.text, fmt.Sprintf(format, args...))
}
