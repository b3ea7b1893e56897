package daemon

import (
	"errors"
	"io"
	"maps"
	"net"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

var nodeName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

const (
	// maxRunDir leaves room for an instance's directory and its socket in the 107
	// bytes that a Unix socket's path may have.
	maxRunDir = 60
	// maxAllowPaths limits AllowPaths and SharedPaths, because they are stored in the replicated state.
	maxAllowPaths = 64
	// maxNice is the highest nice value of Linux.
	maxNice = 19
	// nixStore is a directory that all users can read.
	nixStore = "/nix/store"
)

// Validate returns a usage error for the first invalid setting of a configuration that has its defaults.
func (c *Config) Validate() error {
	if err := c.validateValues(); err != nil {
		return err
	}
	if c.Listen == NoPort && c.Advertise != "" {
		return failure.Usagef("advertise %q needs a port: set listen, too", c.Advertise)
	}
	if c.Advertise == "" && c.listensOnAllAddresses() {
		return failure.Usagef("listen %q means all addresses of this machine: set --advertise HOST:PORT to the one that other nodes use", c.Listen)
	}
	if c.Nix.Path != "" && nixsyntax.FindParser(c.Nix.Path, nil) == nil {
		return failure.Usagef("nix.path %s: there is no nix-instantiate next to it; use the nix program of an installed Nix, "+
			"or remove it to use the one in PATH", c.Nix.Path)
	}
	return nil
}

// validateValues is the part of Validate that checks each setting by itself, and doesn't look at this machine.
func (c *Config) validateValues() error {
	if !nodeName.MatchString(c.Name) {
		return failure.Usagef("name %q: use 1 to 63 characters a-z, 0-9 and -, with a letter or digit at both ends; --name sets it", c.Name)
	}
	if len(c.RunDir) > maxRunDir {
		return failure.Usagef("run_dir %s has %d bytes, and the limit for sockets is %d: use a shorter path", c.RunDir, len(c.RunDir), maxRunDir)
	}
	for _, role := range c.Roles {
		if role != roleServer && role != roleHost {
			return failure.Usagef("role %q: want server or host", role)
		}
	}
	if c.hasRole(roleHost) && !CanRunGuests {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "this machine can't have the role host",
			Why:  "guests need x86-64, and this machine is " + runtime.GOARCH,
			Next: "remove host from --role, or from roles in the configuration; the node is then a server without VMs",
		}
	}

	if err := c.validateAddresses(); err != nil {
		return err
	}
	if err := validateInvitationFile(c.InvitationFile); err != nil {
		return err
	}
	if err := c.validateHost(); err != nil {
		return err
	}
	if err := validatePaths("--allow-path (allow_paths)", c.AllowPaths); err != nil {
		return err
	}
	if err := validatePaths("--shared-path (shared_paths)", c.SharedPaths); err != nil {
		return err
	}
	if err := c.RegistryMirrors.Validate(); err != nil {
		return failure.Usagef("--registry-mirror (registry_mirrors): %v", err)
	}
	if err := c.Nix.validate(); err != nil {
		return err
	}
	_, err := c.Log.newLogger(io.Discard)
	return err
}

func (c *Config) validateAddresses() error {
	if err := validateHostPort("listen", c.Listen); err != nil {
		return err
	}
	if err := validateHostPort("advertise", c.Advertise); err != nil {
		return err
	}

	for _, server := range c.Servers {
		if backend.CheckAddress("", server) != nil {
			return failure.Usagef("--moved-servers %q: want HOST:PORT, such as 10.0.0.1:%s", server, client.DefaultPort)
		}
	}
	if c.Advertise != "" && backend.CheckAddress("", c.Advertise) != nil {
		return failure.Usagef("advertise %q: want a HOST:PORT that other nodes can use, such as n1.example.org:%s", c.Advertise, client.DefaultPort)
	}
	return nil
}

// validateHostPort checks the form of the optional address in the setting key.
func validateHostPort(key, address string) error {
	if address == "" || address == NoPort {
		return nil
	}
	_, port, err := net.SplitHostPort(address)
	if err == nil {
		_, err = net.LookupPort("tcp", port)
	}
	if err != nil {
		return failure.Usagef("%s %q: %v; want HOST:PORT", key, address, err)
	}
	return nil
}

// validateInvitationFile checks an optional path. No error quotes the value, which may be the invitation itself.
func validateInvitationFile(path string) error {
	switch {
	case path == "":
		return nil
	case !filepath.IsAbs(path) || mtls.HasToken(path):
		return failure.Usagef("invitation_file: want the absolute path of a file, and not the invitation itself")
	case hostfs.IsWithin(filepath.Clean(path), nixStore):
		return failure.Usagef("invitation_file: all users can read the Nix store; revoke that invitation, and provide another one as a secret")
	}
	return nil
}

// listensOnAllAddresses reports whether Listen has a form such as :7946 or 0.0.0.0:7946.
func (c *Config) listensOnAllAddresses() bool {
	if c.Listen == NoPort {
		return false
	}
	host, _, _ := net.SplitHostPort(c.Listen)
	return host == "" || net.ParseIP(host).IsUnspecified()
}

// validateHost checks the settings with which VMs run.
func (c *Config) validateHost() error {
	for _, kind := range c.Allow {
		if kind != "process" && kind != "nix" {
			return failure.Usagef("allow %q: want process or nix", kind)
		}
	}
	if _, err := c.PCIDevices(); err != nil {
		return err
	}

	if err := isolate.CheckRange(c.VMUsers); err != nil {
		return failure.Usagef("vm_users: %v", err)
	}

	namesCgroup := c.Cgroup != "" && c.Cgroup != "none"
	if namesCgroup && !filepath.IsAbs(c.Cgroup) {
		return failure.Usagef("cgroup %q: want a directory below /sys/fs/cgroup, or none", c.Cgroup)
	}
	if c.TemplateDir != "" && !filepath.IsAbs(c.TemplateDir) {
		return failure.Usagef("template_dir %q: want the absolute path of a directory", c.TemplateDir)
	}

	if nice := c.guestNice(); nice < 0 || nice > maxNice {
		return failure.Usagef("guest_nice %d: want 0 to %d", nice, maxNice)
	}
	if !slices.Contains(kvm.Uses(), c.KVM) {
		return failure.Usagef("kvm %q: want auto, yes or no", c.KVM)
	}
	networkModes := []executor.NetworkMode{executor.NetworkAuto, executor.NetworkRoot, executor.NetworkRootless}
	if !slices.Contains(networkModes, c.NetworkMode) {
		return failure.Usagef("network_mode %q: want auto, root or rootless", c.NetworkMode)
	}
	return nil
}

// PCIDevices validates c.Devices, and returns them sorted by kind.
func (c *Config) PCIDevices() ([]*logv1.Device, error) {
	var devices []*logv1.Device
	kindByAddress := map[string]string{}
	for _, kind := range slices.Sorted(maps.Keys(c.Devices)) {
		for _, address := range c.Devices[kind] {
			device := &logv1.Device{Kind: kind, Address: strings.ToLower(address)}
			if why := vmspec.ValidateDevice(device); why != nil {
				return nil, failure.Usagef("device %s=%s: %s; %s", kind, address, why.Message, why.Advice)
			}
			if otherKind, isListed := kindByAddress[device.Address]; isListed {
				return nil, failure.Usagef("device %s=%s: the device is already listed as %s", kind, address, otherKind)
			}

			kindByAddress[device.Address] = kind
			devices = append(devices, device)
		}
	}

	if len(devices) > vmspec.MaxDevices {
		return nil, failure.Usagef("%d devices are too many: the limit is %d", len(devices), vmspec.MaxDevices)
	}
	return devices, nil
}

// validatePaths checks a list of directories. Errors begin with the name of the setting.
func validatePaths(setting string, paths []string) error {
	if len(paths) > maxAllowPaths {
		return failure.Usagef("%s: %d directories are too many; the limit is %d", setting, len(paths), maxAllowPaths)
	}
	for _, path := range paths {
		if !filepath.IsAbs(path) {
			return failure.Usagef("%s: %q is not an absolute path", setting, path)
		}
	}
	return nil
}

func (c *NixConfig) validate() error {
	if _, err := c.parseTimeout(); err != nil || c.Jobs < 0 {
		return failure.Usagef("nix.timeout %q, nix.jobs %d: want a time such as 30m, and a number above 0", c.Timeout, c.Jobs)
	}

	for _, input := range c.AllowInputs {
		isServer := input != "" && !strings.ContainsAny(input, "/@ ") // or "any"
		if !isServer && !filepath.IsAbs(input) {
			return failure.Usagef("--allow-input %q: want an absolute path, HOST, HOST:PORT or any", input)
		}
	}
	return nil
}

// parseTimeout returns Timeout, or 0 if it is not set.
func (c *NixConfig) parseTimeout() (time.Duration, error) {
	if c.Timeout == "" {
		return 0, nil
	}

	timeout, err := time.ParseDuration(c.Timeout)
	if err != nil {
		return 0, err
	}
	if timeout <= 0 {
		return 0, errors.New("must be greater than 0")
	}
	return timeout, nil
}
