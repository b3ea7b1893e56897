package daemon

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"

	toml "github.com/pelletier/go-toml/v2"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/oci"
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
	// CacheDir is the directory for files that can be recreated.
	CacheDir string `toml:"cache_dir"`
	// Listen and Advertise are HOST:PORT. With Listen = NoPort, the default, only programs of this
	// machine reach the node, until it joins a cluster or invites others.
	Listen    string `toml:"listen"`
	Advertise string `toml:"advertise"`
	// Moved and Servers are core.Config.Moved and ServerAddresses. They are not in the file, which
	// would be copied with the disk.
	Moved   bool     `toml:"-"`
	Servers []string `toml:"-"`
	// InvitationFile is the absolute path of a file with an invitation. A node with an empty data directory then joins
	// by itself: see selfJoin.
	InvitationFile string `toml:"invitation_file"`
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
	// gpu = ["0000:65:00.0"]. The daemon binds them to vfio-pci if the host does not use them.
	Devices map[string][]string `toml:"devices"`
	// Cgroup is the parent of the VMs' cgroups: a cgroup2 directory without processes. The default is
	// the cgroup that systemd has delegated, or the root. "none" disables cgroups.
	Cgroup string `toml:"cgroup"`
	// TemplateDir is the directory of templates, which the daemons of one user may share; empty: in DataDir.
	TemplateDir string `toml:"template_dir"`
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
	// RegistryMirrors are asked for an image before its own registry.
	RegistryMirrors oci.Mirrors `toml:"registry_mirrors"`
	// AllowPaths are the directories that may contain shares, and NixOS volumes with an absolute path.
	// By default, no directory is allowed.
	AllowPaths []string `toml:"allow_paths"`
	// SharedPaths are the directories that have the same files on all hosts which list them. For a writable share, that
	// means one file system, such as NFS, with the file .blixard-shared. For a read-only share or a credential, each host
	// may have its own equal directory, such as /run/secrets.
	SharedPaths []string `toml:"shared_paths"`
	// KVM is auto (VMs use KVM where a test at the start finds it fast), yes (without a
	// test) or no. Empty: auto.
	KVM kvm.Use `toml:"kvm"`
	// NetworkMode is auto, root or rootless. Empty: auto.
	NetworkMode executor.NetworkMode `toml:"network_mode"`
	Nix         NixConfig            `toml:"nix"`
	Log         LogConfig            `toml:"log"`
	// Incomplete is set if the configuration file could not be used. Shutdown then does not act as the daemon.
	Incomplete bool `toml:"-"`
	// Version is the version of the program.
	Version string `toml:"-"`
}

// NoPort is the value of Config.Listen for a node without a port.
const NoPort = "none"

// The values of Config.Roles.
const (
	roleServer = "server"
	roleHost   = "host"
)

// CanRunGuests is true if this program has the architecture of guests. With any other one, a node can only be a server.
const CanRunGuests = runtime.GOARCH == oci.Architecture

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

// LogConfig configures the log of the daemon.
type LogConfig struct {
	// Level is debug, info, warn or error (default info).
	Level string `toml:"level"`
	// Format is text or json (default text).
	Format string `toml:"format"`
}

// Set overrides a field with a value, such as that of a flag, unless the value is zero.
func Set[T comparable](field *T, value T) {
	var zero T
	if value != zero {
		*field = value
	}
}

// ParseConfig reads the TOML of a configuration file into cfg. An unknown key is an error. Errors name the line.
func ParseConfig(content []byte, cfg *Config) error {
	content = bytes.TrimPrefix(content, []byte("\ufeff")) // some editors write a byte order mark
	err := toml.NewDecoder(bytes.NewReader(content)).DisallowUnknownFields().Decode(cfg)

	if unknown, ok := errors.AsType[*toml.StrictMissingError](err); ok {
		var problems []string
		for _, keyErr := range unknown.Errors {
			line, _ := keyErr.Position()
			problems = append(problems, fmt.Sprintf("line %d: unknown key %s%s", line, strings.Join(keyErr.Key(), "."), suggestSetting(keyErr.Key())))
		}
		return errors.New(strings.Join(problems, "; "))
	}

	if syntax, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, column := syntax.Position()
		return fmt.Errorf("line %d, column %d: %s", line, column, strings.TrimPrefix(syntax.Error(), "toml: "))
	}

	// A line that is appended to a file belongs to its last section. Other settings are older, so files may have such labels.
	if _, isLabel := cfg.Labels["invitation_file"]; isLabel {
		return errors.New("invitation_file is a setting, not a label: move it from [labels] to " + topOfFile)
	}
	return err
}

const topOfFile = "the top, above the first section"

// suggestSetting returns a remark with the setting that an unknown key most likely means, or "".
func suggestSetting(key toml.Key) string {
	var names []string
	sectionsOf := map[string][]string{}
	var collect func(section string, settings reflect.Type)
	collect = func(section string, settings reflect.Type) {
		for field := range settings.Fields() {
			name := field.Tag.Get("toml")
			if name == "" || name == "-" {
				continue
			}
			names = append(names, name)
			sectionsOf[name] = append(sectionsOf[name], section)
			if field.Type.Kind() == reflect.Struct {
				collect(name, field.Type)
			}
		}
	}
	collect("", reflect.TypeFor[Config]())

	last := len(key) - 1
	name := specfile.SuggestKey(key[last], names)
	switch sections := sectionsOf[name]; {
	case name == "":
		return ""
	case slices.Contains(sections, strings.Join(key[:last], ".")):
		return fmt.Sprintf(" (did you mean %s?)", name)
	case sections[0] == "":
		return fmt.Sprintf(" (did you mean %s at %s?)", name, topOfFile)
	default:
		return fmt.Sprintf(" (did you mean %s below [%s]?)", name, strings.Join(sections, "] or ["))
	}
}

// Defaults fills the empty fields of c, and makes DataDir, RunDir and Nix.Path absolute. Call it before [Config.Validate].
func (c *Config) Defaults() error {
	if c.Listen == "" && c.Advertise != "" {
		_, port, _ := net.SplitHostPort(c.Advertise) // Validate reports a bad address
		c.Listen = ":" + port
	}
	c.Listen = cmp.Or(c.Listen, NoPort)

	if c.Name == "" {
		if err := c.nameAfterMachine(); err != nil {
			return err
		}
	}
	if err := c.defaultPaths(); err != nil {
		return err
	}

	c.VMUsers = cmp.Or(c.VMUsers, isolate.AutoUsers)
	c.KVM = cmp.Or(c.KVM, kvm.Auto)
	c.NetworkMode = cmp.Or(c.NetworkMode, executor.NetworkAuto)
	c.Log.Level = cmp.Or(c.Log.Level, "info")
	c.Log.Format = cmp.Or(c.Log.Format, "text")
	if len(c.Roles) == 0 {
		c.Roles = []string{roleServer}
		if CanRunGuests {
			c.Roles = append(c.Roles, roleHost)
		}
	}
	return nil
}

// nameAfterMachine sets Name to the first label of the host name.
func (c *Config) nameAfterMachine() error {
	hostname, err := os.Hostname()
	if err != nil {
		return failure.Usagef("this machine has no name (%v): set --name", err)
	}
	c.Name, _, _ = strings.Cut(strings.ToLower(hostname), ".")
	c.AnyName = true

	// The local cluster must start with any host name.
	if c.Listen == NoPort && !nodeName.MatchString(c.Name) {
		c.Name = "local"
	}
	return nil
}

func (c *Config) defaultPaths() (err error) {
	c.DataDir = cmp.Or(c.DataDir, DefaultDataDir())
	c.RunDir = cmp.Or(c.RunDir, runDirInUse(c.DataDir), executor.DefaultRunRoot())

	for _, path := range []*string{&c.DataDir, &c.RunDir, &c.Nix.Path} {
		if *path == "" {
			continue // Nix.Path is optional
		}
		*path, err = filepath.Abs(*path)
		if err != nil {
			return fmt.Errorf("find the absolute paths of the configuration: %w", err)
		}
	}

	c.CacheDir = cmp.Or(c.CacheDir, filepath.Join(c.DataDir, "cache"))
	return nil
}

// networkModeAt returns the mode of a node with an address. A node on loopback leaves the machine's network alone,
// unless it is the machine's own node. The nodes of 'blixard cluster dev' share their machine.
func (c *Config) networkModeAt(address string) executor.NetworkMode {
	if c.NetworkMode != executor.NetworkAuto {
		return c.NetworkMode
	}

	host, _, _ := net.SplitHostPort(address)
	isLoopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	isMachinesOwn := c.DataDir == SystemDataDir
	if isLoopback && !isMachinesOwn {
		return executor.NetworkRootless
	}
	return executor.NetworkAuto
}

// IsHost reports whether the node runs VMs. The configuration may still lack its defaults.
func (c *Config) IsHost() bool { return CanRunGuests && (len(c.Roles) == 0 || c.hasRole(roleHost)) }

func (c *Config) hasRole(role string) bool { return slices.Contains(c.Roles, role) }

func (c *Config) guestNice() int {
	if c.GuestNice == nil {
		return defaultGuestNice
	}
	return *c.GuestNice
}

func (c *Config) capacityOverride() *logv1.Resources {
	return &logv1.Resources{Vcpus: c.Capacity.Vcpus, MemoryMib: c.Capacity.Memory.MiB(), DiskMib: c.Capacity.Disk.MiB()}
}

func (c LogConfig) newLogger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.Level)); err != nil {
		return nil, failure.Usagef("log level %q: want debug, info, warn or error", c.Level)
	}

	options := &slog.HandlerOptions{Level: level}
	switch c.Format {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, failure.Usagef("log format %q: want text or json", c.Format)
}
