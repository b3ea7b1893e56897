package eval

import (
	"context"
	"fmt"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// location has the attributes of a flake reference that show where its source is.
type location struct{ Type, Path, URL, Host, Owner, Repo string }

// publicServers has the default host for each type of location that has an owner.
var publicServers = map[string]string{"github": "github.com", "gitlab": "gitlab.com", "sourcehut": "git.sr.ht"}

// tokenScopes returns the places for which Nix has an access token, such as github.com or github.com/me.
func (n nix) tokenScopes(ctx context.Context) (scopes []string, _ error) {
	setting, err := n.run(ctx, n.command("reading the settings of Nix", "config", "show", "access-tokens"))
	if err != nil {
		return nil, err
	}
	for entry := range strings.FieldsSeq(setting) {
		scope, _, _ := strings.Cut(entry, "=")
		scopes = append(scopes, scope)
	}
	return scopes, nil
}

// privateInputs returns the sorted places of the inputs that are local or need the user's keys, without their versions.
func (l lockFile) privateInputs(tokenScopes []string) []string {
	var locations []location
	for _, node := range l.Nodes {
		// Nix fetches the original again if it finds the lock of an input outdated.
		locations = append(locations, node.Locked, node.Original)
	}
	return privateInputs(tokenScopes, locations...)
}

func privateInputs(tokenScopes []string, locations ...location) (list []string) {
	for _, at := range locations {
		if name := at.privateName(tokenScopes); name != "" {
			list = append(list, "the input "+name)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// privateName returns a name for a location, or "" if the location looks public or is a part of its flake.
func (at location) privateName(tokenScopes []string) string {
	switch at.Type {
	case "", "indirect":
		return ""
	case "path":
		if !path.IsAbs(at.Path) { // Nix does not let it leave the source of its flake
			return ""
		}
		return "path:" + at.Path
	case "github", "gitlab", "sourcehut":
		name := fmt.Sprintf("%s:%s/%s", at.Type, at.Owner, at.Repo)
		if at.Host != "" {
			return name + " on " + at.Host
		}

		// The lock does not show whether a repository is private, but Nix needs a token to read a private one.
		// Like Nix, this looks for a scope anywhere in the address.
		address := publicServers[at.Type] + "/" + at.Owner + "/" + at.Repo
		if slices.ContainsFunc(tokenScopes, func(scope string) bool { return strings.Contains(address, scope) }) {
			return name + ", which Nix reads with your access token"
		}
		return ""
	}

	if address, err := url.Parse(at.URL); err == nil {
		isAnonymous := address.User == nil && slices.Contains([]string{"http", "https", "git"}, address.Scheme)
		if isAnonymous && !isInternalHost(address.Hostname()) {
			return ""
		}
	}
	place, _, _ := strings.Cut(at.URL, "?") // the query may have a token
	return at.Type + "+" + credential.ReplaceAllString(place, "${1}${2}xxxxx@")
}

// credential matches the beginning of a URL with a password, or with a user of HTTP, which may be a token.
var credential = regexp.MustCompile(`^(?:(https?://)|([^/]*//[^/:]*:))[^/]*@`)

// isInternalHost reports whether the name of a host shows that it is not on the internet.
func isInternalHost(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		isOfVPN := netip.MustParsePrefix("100.64.0.0/10").Contains(ip.Unmap())
		return !ip.IsGlobalUnicast() || ip.IsPrivate() || isOfVPN
	}

	labels := strings.Split(strings.ToLower(strings.TrimSuffix(host, ".")), ".")
	internalDomains := []string{"localhost", "local", "internal", "lan", "home", "arpa", "corp"}
	return len(labels) == 1 || slices.Contains(internalDomains, labels[len(labels)-1])
}
