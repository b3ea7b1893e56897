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
