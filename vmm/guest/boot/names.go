package boot

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// ResolvConf returns the content of /etc/resolv.conf, or "" if no interface has a name server. The search
// domains of the host follow those of the networks, so that the name of a VM takes precedence.
func ResolvConf(nets []Net, hostDomains ...string) string {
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

	if text.Len() > 0 {
		search = append(search, hostDomains...)
	}
	if len(search) > 0 {
		fmt.Fprintf(&text, "search %s\n", strings.Join(search, " "))
	}
	return text.String()
}

// HostSearchDomains returns the search domains of this machine, which its guests get too.
func HostSearchDomains() []string {
	text, _ := os.ReadFile("/etc/resolv.conf") // a machine without the file has none
	return parseSearchDomains(string(text))
}

// parseSearchDomains returns the domains of a resolv.conf(5), without final dots. The last line with any counts.
func parseSearchDomains(text string) (domains []string) {
	for line := range strings.Lines(text) {
		if comment := strings.IndexAny(line, "#;"); comment >= 0 {
			line = line[:comment]
		}
		words := strings.Fields(line)
		if len(words) > 1 && (words[0] == "search" || words[0] == "domain") {
			domains = words[1:]
		}
	}

	for i, domain := range domains {
		domains[i] = strings.TrimSuffix(domain, ".")
	}
	return slices.DeleteFunc(domains, func(domain string) bool { return domain == "" })
}
