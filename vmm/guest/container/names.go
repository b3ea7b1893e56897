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

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// writeNames writes the files by which programs find the name of the guest and a name server. As in
// Docker, each start writes them again: a clone has another name, and a network may have changed.
func (c *Container) writeNames(hostname string, nets []boot.Net) error {
	// A failure does not keep the other files from being written.
	hostnameErr := updateFile("/etc/hostname", hostname+"\n")
	hostsErr := updateFile("/etc/hosts", c.hosts(hostname, nets))
	resolvErr := updateFile("/etc/resolv.conf", c.resolvConf(nets))
	if err := cmp.Or(hostnameErr, hostsErr, resolvErr); err != nil {
		return fmt.Errorf("write the host name and the name servers: %w", err)
	}
	return nil
}

// updateFile replaces a file whose content is not text. An empty text leaves an existing file as it is.
func updateFile(name, text string) error {
	if old, err := agent.ReadSmallFile(name); err == nil {
		if text == "" || string(old) == text {
			return nil
		}
	}

	return replaceFile(name, text, 0o644)
}

// replaceFile never opens the old file, which may be a link or a device.
func replaceFile(name, text string, mode os.FileMode) error {
	if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// RunsSystemd reports whether the program is probably systemd.
func (c *Container) RunsSystemd() bool {
	name := filepath.Base(c.Argv[0])
	return name == "init" || name == "systemd"
}

// drawMachineID gives a new writable layer its own machine-id(5). At its first boot, systemd draws the id itself.
func (c *Container) drawMachineID(used bool) error {
	const name = "/etc/machine-id"

	old, readErr := agent.ReadSmallFile(name)
	isUninitialized := readErr != nil || strings.HasPrefix(string(old), "uninitialized")
	if c.RunsSystemd() && isUninitialized {
		return nil
	}
	isEmpty := readErr == nil && len(old) == 0 // a power cut may leave it empty
	if used && !isEmpty {
		return nil
	}

	var id [16]byte
	if _, err := unix.Getrandom(id[:], unix.GRND_INSECURE); err != nil { // a boot must not wait for entropy
		return os.NewSyscallError("draw a machine id", err)
	}
	if err := replaceFile(name, fmt.Sprintf("%x\n", id), 0o444); err != nil {
		return fmt.Errorf("store the machine id: %w", err)
	}
	return nil
}

// hosts returns the content of /etc/hosts. As in Docker, the guest's name has one address, at which others reach the guest.
// Some servers listen at the address of their host name, and scripts pass them the output of 'hostname -i'.
func (c *Container) hosts(hostname string, nets []boot.Net) string {
	var text strings.Builder
	text.WriteString(standardHosts)

	for _, extra := range c.ExtraHosts {
		address := extra[0]
		names := extra[1]
		if address == "" {
			address = firstGateway(nets)
		}
		if address != "" {
			fmt.Fprintf(&text, "%s\t%s\n", address, names)
		}
	}

	ownAddress := "127.0.1.1"
	if len(nets) > 0 {
		ownAddress = nets[0].Addr.Addr().String()
	}
	fmt.Fprintf(&text, "%s\t%s\n", ownAddress, c.ownNames(hostname, nets))
	return text.String()
}

const standardHosts = "127.0.0.1\tlocalhost\n" +
	"::1\tlocalhost ip6-localhost ip6-loopback\n" +
	"fe00::0\tip6-localnet\n" +
	"ff00::0\tip6-mcastprefix\n" +
	"ff02::1\tip6-allnodes\n" +
	"ff02::2\tip6-allrouters\n"

// firstGateway returns the gateway of the first interface that has one, or "".
func firstGateway(nets []boot.Net) string {
	for _, n := range nets {
		if n.Gateway.IsValid() {
			return n.Gateway.String()
		}
	}
	return ""
}

// ownNames returns the full name of the guest, followed by its short name if that differs.
func (c *Container) ownNames(hostname string, nets []boot.Net) string {
	isRouted := len(nets) > 0 && nets[0].Network != ""
	full := hostname
	if c.DomainName != "" {
		full += "." + c.DomainName
	} else if isRouted && !c.FixedHostname {
		full += "." + boot.SearchDomain(nets[0].Network)
	}

	short, _, hasDomain := strings.Cut(full, ".")
	if !hasDomain {
		return full
	}
	return full + " " + short
}

// resolvConf returns the content of /etc/resolv.conf, or "" if the guest has no name server.
func (c *Container) resolvConf(nets []boot.Net) string {
	var text strings.Builder
	for _, server := range c.DNS {
		fmt.Fprintf(&text, "nameserver %s\n", server)
	}
	for line := range strings.Lines(boot.ResolvConf(nets, c.HostDomains...)) {
		isReplacedServer := len(c.DNS) > 0 && strings.HasPrefix(line, "nameserver")
		isReplacedSearch := len(c.DNSSearch) > 0 && strings.HasPrefix(line, "search")
		if !isReplacedServer && !isReplacedSearch {
			text.WriteString(line)
		}
	}

	disablesSearch := slices.Equal(c.DNSSearch, []string{"."})
	if len(c.DNSSearch) > 0 && !disablesSearch {
		fmt.Fprintf(&text, "search %s\n", strings.Join(c.DNSSearch, " "))
	}
	if len(c.DNSOptions) > 0 {
		fmt.Fprintf(&text, "options %s\n", strings.Join(c.DNSOptions, " "))
	}
	return text.String()
}
