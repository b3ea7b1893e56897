package daemon

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	toml "github.com/pelletier/go-toml/v2"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/runner"
	"github.com/blixard/blixard/vmm/runner/isolate"
)

// Config is the local configuration of a daemon. Settings that all nodes must agree on are in the
// replicated state instead.
type Config struct {
	// Name is the name of the node, and matches nodeName. The name cannot change after init or join.
	Name string `toml:"name"`
	// AnyName is true if Name defaulted to the host name. The cluster may then assign another name.
	AnyName bool `toml:"-"`
	// DataDir contains the database, the artifacts and the VMs' disks.
	DataDir string `toml:"data_dir"`
	// RunDir contains the VMs' sockets, locks and lease pages. The path has at most 60 bytes.
	RunDir string `toml:"run_dir"`
	// Cache is the directory for files that can be recreated.
	Cache string `toml:"cache"`
	// Listen and Advertise are HOST:PORT. With Listen = NoPort, the default, only programs of this
	// machine reach the node, until it joins a cluster or invites others.
	Listen    string `toml:"listen"`
	Advertise string `toml:"advertise"`
	// Moved and Servers are core.Config.Moved and ServerAddresses. They are not in the file, which
	// would be copied with the disk.
	Moved   bool     `toml:"-"`
	Servers []string `toml:"-"`
	// Init makes a node that is in no cluster create one.
	Init bool `toml:"-"`
	// Allow lists the kinds of VMs that may run programs on this host: process and nix.
	Allow []string `toml:"allow"`
	// AllowStore may be nil.
	AllowStore AllowStore `toml:"-"`
	// Roles contains "server", "host" or both.
	Roles    []string          `toml:"roles"`
	Capacity CapacityConfig    `toml:"capacity"`
	Labels   map[string]string `toml:"labels"`
	// Devices are the PCI addresses of devices that VMs can have, by their kinds:
	// gpu = ["0000:65:00.0"]. They must be bound to vfio-pci.
	Devices map[string][]string `toml:"devices"`
	// Cgroup is the parent of the VMs' cgroups: a cgroup2 directory without processes. The default is
	// the cgroup that systemd has delegated, or the root. "none" disables cgroups.
	Cgroup string `toml:"cgroup"`
	// Templates is the directory of templates, which the daemons of one user may share; empty: in DataDir.
	Templates string `toml:"templates"`
	// GuestNice is added to the nice value of hypervisors: 0 to 19. Nil: defaultGuestNice.
	GuestNice *int `toml:"guest_nice"`
	// VMUsers selects the users that run the hypervisors of image VMs, if the daemon is root. The value
	// is a user name, or a range FIRST-LAST of unused ids, one for each VM. The default, auto, is a fixed
	// range. "none" selects the daemon's user.
	VMUsers string `toml:"vm_users"`
	// Jailer is the path of Firecracker's jailer for image VMs, which needs VMUsers. The default is the
	// jailer in PATH, if it is usable. "none" disables it. The daemon does not start if an explicit
	// jailer is unusable.
	Jailer string `toml:"jailer"`
	// Registries are HOST or HOST:PORT of registries that may have any address, and may lack TLS.
	// Others must have a public one.
	Registries []string `toml:"registries"`
	// SharedPaths are the directories that are one file system on all hosts which list them.
	SharedPaths []string `toml:"shared_paths"`
	// KVM is auto (VMs use KVM where a test at the start finds it fast), yes (without a
	// test) or no. Empty: auto.
	KVM kvm.Use `toml:"kvm"`
	// NetworkMode is auto, root or rootless. Empty: auto.
	NetworkMode runner.NetworkMode `toml:"network_mode"`
	Nix         NixConfig          `toml:"nix"`
	Log         LogConfig          `toml:"log"`
	// Incomplete is set if the configuration file could not be used. Shutdown then does not act as the daemon.
	Incomplete bool `toml:"-"`
	// Version is the version of the program.
	Version string `toml:"-"`
}

// defaultGuestNice gives a guest a third of the weight of other processes. With 10, guests on a busy machine failed to boot in time.
const defaultGuestNice = 5

// NixConfig configures the builds of NixOS VMs on this host.
type NixConfig struct {
	// Path is the nix program, with nix-store in the same directory. The default is the one in PATH.
	// Without Nix, the host runs no NixOS VMs.
	Path string `toml:"path"`
	// Jobs limits concurrent builds. The default is one per 2 GiB of memory or one per two CPUs,
	// whichever is fewer.
	Jobs int `toml:"jobs"`
	// Timeout limits one build, such as "30m" (default 1h).
	Timeout string `toml:"timeout"`
	// Memory limits the memory of one evaluation (default 4GiB).
	Memory specfile.Size `toml:"memory"`
	// AllowPaths are the directories that may contain shares, and NixOS volumes with an absolute path.
	// By default, no directory is allowed.
	AllowPaths []string `toml:"allow_paths"`
	// AllowInputs are the absolute paths and the internal servers (HOST or HOST:PORT) that flakes may
	// use as inputs. "any" allows all.
	AllowInputs []string `toml:"allow_inputs"`
}

// CapacityConfig overrides the measured capacity of the host. A zero field keeps the measured value.
type CapacityConfig struct {
	Vcpus  uint32        `toml:"vcpus"`
	Memory specfile.Size `toml:"memory"`
	Disk   specfile.Size `toml:"disk"`
}

type LogConfig struct {
	Level  string `toml:"level"`
	Format string `toml:"format"`
}

func Set[T comparable](field *T, v T) {
	var zero T
	if v != zero {
		*field = v
	}
}

func ParseConfig(b []byte, cfg *Config) error {
	err := toml.NewDecoder(bytes.NewReader(b)).DisallowUnknownFields().Decode(cfg)
	var strict *toml.StrictMissingError
	var syntax *toml.DecodeError
	switch {
	case errors.As(err, &strict):
		var s []string
		for _, e := range strict.Errors {
			line, _ := e.Position()
			s = append(s, fmt.Sprintf("line %d: unknown key %s", line, strings.Join(e.Key(), ".")))
		}
		return errors.New(strings.Join(s, "; "))
	case errors.As(err, &syntax):
		line, column := syntax.Position()
		return fmt.Errorf("line %d, column %d: %s", line, column, strings.TrimPrefix(syntax.Error(), "toml: "))
	}
	return err
}

func (c *Config) Defaults() (err error) {
	if c.Listen == "" && c.Advertise != "" {
		_, port, _ := net.SplitHostPort(c.Advertise) // Validate reports a bad address
		c.Listen = ":" + port
	}
	c.Listen = cmp.Or(c.Listen, NoPort)
	if c.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return failure.Usagef("this machine has no name (%v): set --name", err)
		}
		host, _, _ = strings.Cut(strings.ToLower(host), ".")
		c.Name = host
		c.AnyName = true
		if c.Listen == NoPort && !nodeName.MatchString(host) { // the local cluster must start with any host name
			c.Name = "local"
		}
	}
	c.DataDir = cmp.Or(c.DataDir, DefaultDataDir())
	c.RunDir = cmp.Or(c.RunDir, runDirInUse(c.DataDir), runner.DefaultRunRoot())
	for _, d := range []*string{&c.DataDir, &c.RunDir, &c.Nix.Path} {
		if *d == "" {
			continue // Nix.Path is optional
		}
		*d, err = filepath.Abs(*d)
		if err != nil {
			return err
		}
	}
	c.Cache = cmp.Or(c.Cache, filepath.Join(c.DataDir, "cache"))
	c.VMUsers = cmp.Or(c.VMUsers, isolate.AutoUsers)
	c.KVM = cmp.Or(c.KVM, kvm.Auto)
	c.NetworkMode = cmp.Or(c.NetworkMode, runner.NetworkAuto)
	c.Log.Level = cmp.Or(c.Log.Level, "info")
	c.Log.Format = cmp.Or(c.Log.Format, "text")
	if len(c.Roles) == 0 {
		c.Roles = []string{"server", "host"}
	}
	return nil
}

var nodeName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// maxRunDir leaves room for an instance's directory and its socket in the 107
// bytes that a Unix socket's path may have.
const maxRunDir = 60

func (c *Config) Validate() error {
	if !nodeName.MatchString(c.Name) {
		return failure.Usagef("name %q: use 1 to 63 characters a-z, 0-9 and -, with a letter or digit at both ends; --name sets it", c.Name)
	}
	if len(c.RunDir) > maxRunDir {
		return failure.Usagef("run_dir %s has %d bytes, and the limit for sockets is %d: use a shorter path", c.RunDir, len(c.RunDir), maxRunDir)
	}
	for _, r := range c.Roles {
		if r != "server" && r != "host" {
			return failure.Usagef("role %q: want server or host", r)
		}
	}
	if c.Listen == NoPort && c.Advertise != "" {
		return failure.Usagef("advertise %q needs a port: set listen, too", c.Advertise)
	}
	for key, a := range map[string]string{"listen": c.Listen, "advertise": c.Advertise} {
		if a == "" || a == NoPort {
			continue
		}
		if _, _, err := net.SplitHostPort(a); err != nil {
			return failure.Usagef("%s %q: %v; want HOST:PORT", key, a, err)
		}
	}
	if host, _, _ := net.SplitHostPort(c.Listen); c.Advertise == "" && c.Listen != NoPort {
		if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
			return failure.Usagef("listen %q means all addresses of this machine: set --advertise HOST:PORT to the one that other nodes use", c.Listen)
		}
	}
	for _, a := range c.Servers {
		if backend.CheckAddress("", a) != nil {
			return failure.Usagef("--servers %q: want HOST:PORT, such as 10.0.0.1:%s", a, client.DefaultPort)
		}
	}
	if c.Advertise != "" && backend.CheckAddress("", c.Advertise) != nil {
		return failure.Usagef("advertise %q: want a HOST:PORT that other nodes can use, such as n1.example.org:%s", c.Advertise, client.DefaultPort)
	}
	for _, kind := range c.Allow {
		if kind != "process" && kind != "nix" {
			return failure.Usagef("allow %q: want process or nix", kind)
		}
	}
	if _, err := c.PCIDevices(); err != nil {
		return err
	}
	if c.Cgroup != "" && c.Cgroup != "none" && !filepath.IsAbs(c.Cgroup) {
		return failure.Usagef("cgroup %q: want a directory below /sys/fs/cgroup, or none", c.Cgroup)
	}
	if c.Templates != "" && !filepath.IsAbs(c.Templates) {
		return failure.Usagef("templates %q: want the absolute path of a directory", c.Templates)
	}
	if n := c.GuestNice; n != nil && (*n < 0 || *n > 19) {
		return failure.Usagef("guest_nice %d: want 0 to 19", *n)
	}
	if !slices.Contains(kvm.Uses(), c.KVM) {
		return failure.Usagef("kvm %q: want auto, yes or no", c.KVM)
	}
	if m := c.NetworkMode; m != runner.NetworkAuto && m != runner.NetworkRoot && m != runner.NetworkRootless {
		return failure.Usagef("network_mode %q: want auto, root or rootless", m)
	}
	if err := c.validateSharedPaths(); err != nil {
		return err
	}
	if err := c.Nix.validate(); err != nil {
		return err
	}
	if _, err := c.Log.newLogger(io.Discard); err != nil {
		return err
	}
	return nil
}

// PCIDevices validates c.Devices, and returns them sorted by kind.
func (c *Config) PCIDevices() (list []*logv1.Device, err error) {
	seen := map[string]string{}
	for _, kind := range slices.Sorted(maps.Keys(c.Devices)) {
		for _, address := range c.Devices[kind] {
			d := &logv1.Device{Kind: kind, Address: strings.ToLower(address)}
			if why := vmspec.ValidateDevice(d); why != nil {
				return nil, failure.Usagef("device %s=%s: %s; %s", kind, address, why.Message, why.Advice)
			}
			if other, twice := seen[d.Address]; twice {
				return nil, failure.Usagef("device %s=%s: the device is already listed as %s", kind, address, other)
			}
			seen[d.Address] = kind
			list = append(list, d)
		}
	}
	if len(list) > vmspec.MaxDevices {
		return nil, failure.Usagef("%d devices are too many: the limit is %d", len(list), vmspec.MaxDevices)
	}
	return list, nil
}

// maxAllowPaths limits AllowPaths and SharedPaths, because they are stored in the replicated state.
const maxAllowPaths = 64

func (c *Config) validateSharedPaths() error {
	if n := len(c.SharedPaths); n > maxAllowPaths {
		return failure.Usagef("shared_paths: %d directories are too many; the limit is %d", n, maxAllowPaths)
	}
	for _, path := range c.SharedPaths {
		if !filepath.IsAbs(path) {
			return failure.Usagef("--shared-path (shared_paths): %q is not an absolute path", path)
		}
	}
	return nil
}

func (c *NixConfig) validate() error {
	if c.Path != "" && nixsyntax.FindParser(c.Path, nil) == nil {
		return failure.Usagef("nix.path %s: there is no nix-instantiate next to it; use the nix program of an installed Nix, "+
			"or remove it to use the one in PATH", c.Path)
	}
	if _, err := c.parseTimeout(); err != nil || c.Jobs < 0 {
		return failure.Usagef("nix.timeout %q, nix.jobs %d: want a time such as 30m, and a number above 0", c.Timeout, c.Jobs)
	}
	if n := len(c.AllowPaths); n > maxAllowPaths {
		return failure.Usagef("nix.allow_paths: %d directories are too many; the limit is %d", n, maxAllowPaths)
	}
	for _, input := range c.AllowInputs {
		if !filepath.IsAbs(input) && (input == "" || strings.ContainsAny(input, "/@ ")) {
			return failure.Usagef("--allow-input %q: want an absolute path, HOST, HOST:PORT or any", input)
		}
	}
	for _, p := range c.AllowPaths {
		if !filepath.IsAbs(p) {
			return failure.Usagef("--allow-path (nix.allow_paths): %q is not an absolute path", p)
		}
	}
	return nil
}

func (c *NixConfig) parseTimeout() (time.Duration, error) {
	if c.Timeout == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(c.Timeout)
	if err == nil && d <= 0 {
		err = errors.New("must be greater than 0")
	}
	return d, err
}

// networkModeAt returns the mode of a node with an address. A node on loopback leaves the machine's network alone,
// unless it is the machine's own node. The nodes of 'blixard up' share their machine.
func (c *Config) networkModeAt(address string) runner.NetworkMode {
	host, _, _ := net.SplitHostPort(address)
	if c.NetworkMode == runner.NetworkAuto && c.DataDir != SystemDataDir && (host == "localhost" || net.ParseIP(host).IsLoopback()) {
		return runner.NetworkRootless
	}
	return c.NetworkMode
}

func (c *Config) hasRole(role string) bool { return slices.Contains(c.Roles, role) }

func (c *Config) capacityOverride() *logv1.Resources {
	return &logv1.Resources{Vcpus: c.Capacity.Vcpus, MemoryMib: c.Capacity.Memory.MiB(), DiskMib: c.Capacity.Disk.MiB()}
}

func (c LogConfig) newLogger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.Level)); err != nil {
		return nil, failure.Usagef("log level %q: want debug, info, warn or error", c.Level)
	}
	o := &slog.HandlerOptions{Level: level}
	switch c.Format {
	case "text":
		return slog.New(slog.NewTextHandler(w, o)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, o)), nil
	}
	return nil, failure.Usagef("log format %q: want text or json", c.Format)
}

// NoPort is the value of Config.Listen for a node without a port.
const NoPort = "none"
