package boot

import (
	"fmt"
	"strings"
)

// ResolvConf returns the content of /etc/resolv.conf, or "" if no interface has a name server.
func ResolvConf(nets []Net) string {
	var text strings.Builder
	var search []string
	for _, n := range nets {
		for _, server := range n.DNS {
			if server.IsValid() {
				fmt.Fprintf(&text, "nameserver %s\n", server)
			}
		}
		if n.Network != "" {
			search = append(search, SearchDomain(n.Network))
		}
	}
	if len(search) > 0 {
		fmt.Fprintf(&text, "search %s\n", strings.Join(search, " "))
	}
	return text.String()
}

// Hosts returns the content of /etc/hosts. As in Docker, the guest's name has the addresses at which others reach
// the guest. Some servers listen at the address of their host name.
func Hosts(hostname string, nets []Net) string {
	const loopback = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"
	for _, n := range nets {
		if n.Network != "" {
			names := hostname + "." + SearchDomain(n.Network) + " " + hostname
			return fmt.Sprintf("%s%s\t%s\n%s\t%s\n", loopback, n.Addr.Addr(), names, n.Addr6.Addr(), names)
		}
	}
	return loopback + "127.0.1.1\t" + hostname + "\n"
}
