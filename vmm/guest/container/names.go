package container

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// UpdateNames rewrites the files with the names of a running guest, which has become a clone with another name or other addresses.
func (c *Config) UpdateNames(vm string, nets []boot.Net) error {
	if c.FixedHostname {
		vm = c.Hostname
	}
	return c.WithWritableRoot(func() error { return c.writeNames(vm, nets) })
}

// WithWritableRoot calls change while the root directory is writable, also if it is read-only for the program.
func (c *Config) WithWritableRoot(change func() error) error {
	if c.ReadOnly {
		return errors.Join(remountRoot(0), change(), remountRoot(unix.MS_RDONLY))
	}
	return change()
}

// writeNames writes the files by which programs find the name of the guest and a name server. As in
// Docker, each start writes them again: a clone has another name, and a network may have changed.
func (c *Config) writeNames(hostname string, nets []boot.Net) (err error) {
	for name, text := range map[string]string{"/etc/hostname": hostname + "\n", "/etc/hosts": c.hosts(hostname, nets), "/etc/resolv.conf": c.resolvConf(nets)} {
		if old, err := os.ReadFile(name); err == nil && (text == "" || string(old) == text) {
			continue
		}
		removeErr := os.Remove(name) // it may be a link
		if errors.Is(removeErr, fs.ErrNotExist) {
			removeErr = nil
		}
		err = cmp.Or(err, removeErr, os.WriteFile(name, []byte(text), 0o644))
	}
	if err != nil {
		return fmt.Errorf("write the host name and the name servers: %w", err)
	}
	return nil
}

// RunsSystemd reports whether the program is probably systemd.
func (c *Config) RunsSystemd() bool {
	name := filepath.Base(c.Argv[0])
	return name == "init" || name == "systemd"
}

// drawMachineID gives a new writable layer its own machine-id(5). At its first boot, systemd draws the id itself.
func (c *Config) drawMachineID(used bool) error {
	const name = "/etc/machine-id"
	old, err := os.ReadFile(name)
	firstBoot := c.RunsSystemd() && (err != nil || strings.HasPrefix(string(old), "uninitialized"))
	isEmpty := err == nil && len(old) == 0 // a power cut may leave it empty
	if firstBoot || (used && !isEmpty) {
		return nil
	}

	var id [16]byte
	if _, err := unix.Getrandom(id[:], unix.GRND_INSECURE); err != nil { // a boot must not wait for entropy
		return os.NewSyscallError("draw a machine id", err)
	}
	_ = os.Remove(name) // it may be a link
	if err := os.WriteFile(name, fmt.Appendf(nil, "%x\n", id), 0o444); err != nil {
		return fmt.Errorf("store the machine id: %w", err)
	}
	return nil
}

// hosts returns the content of /etc/hosts. As in Docker, the guest's name has one address, at which others reach the guest.
// Some servers listen at the address of their host name, and scripts pass them the output of 'hostname -i'.
func (c *Config) hosts(hostname string, nets []boot.Net) string {
	var text strings.Builder
	text.WriteString("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n" +
		"fe00::0\tip6-localnet\nff00::0\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n")

	own := "127.0.1.1"
	if len(nets) > 0 {
		own = nets[0].Addr.Addr().String()
	}

	gateway := ""
	if i := slices.IndexFunc(nets, func(n boot.Net) bool { return n.Gateway.IsValid() }); i >= 0 {
		gateway = nets[i].Gateway.String()
	}
	for _, h := range c.ExtraHosts {
		if address := cmp.Or(h[0], gateway); address != "" {
			fmt.Fprintf(&text, "%s\t%s\n", address, h[1])
		}
	}

	names := hostname
	if c.DomainName != "" {
		names += "." + c.DomainName
	} else if !c.FixedHostname && len(nets) > 0 && nets[0].Network != "" {
		names += "." + boot.SearchDomain(nets[0].Network)
	}
	if short, _, dotted := strings.Cut(names, "."); dotted {
		names += " " + short
	}
	fmt.Fprintf(&text, "%s\t%s\n", own, names)
	return text.String()
}

// resolvConf returns the content of /etc/resolv.conf, or "" if the guest has no name server.
func (c *Config) resolvConf(nets []boot.Net) string {
	var text strings.Builder
	for _, server := range c.DNS {
		fmt.Fprintf(&text, "nameserver %s\n", server)
	}
	for line := range strings.Lines(boot.ResolvConf(nets)) {
		isReplacedServer := len(c.DNS) > 0 && strings.HasPrefix(line, "nameserver")
		isReplacedSearch := len(c.DNSSearch) > 0 && strings.HasPrefix(line, "search")
		if !isReplacedServer && !isReplacedSearch {
			text.WriteString(line)
		}
	}
	if len(c.DNSSearch) > 0 && !slices.Equal(c.DNSSearch, []string{"."}) {
		fmt.Fprintf(&text, "search %s\n", strings.Join(c.DNSSearch, " "))
	}
	if len(c.DNSOptions) > 0 {
		fmt.Fprintf(&text, "options %s\n", strings.Join(c.DNSOptions, " "))
	}
	return text.String()
}
