package ingress

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/caddy"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// parseProxies reads the values of --trusted-proxy.
func parseProxies(values []string) (proxies []netip.Prefix, _ error) {
	for _, value := range values {
		proxy, err := netip.ParsePrefix(value)
		if address, addressErr := netip.ParseAddr(value); addressErr == nil {
			proxy, err = address.Unmap().Prefix(address.Unmap().BitLen())
		}
		if err != nil {
			return nil, failure.Usagef("--trusted-proxy %q is neither an IP address nor a range such as 192.168.1.0/24", value)
		}
		proxies = append(proxies, proxy.Masked())
	}
	return proxies, nil
}

// checkProxies refuses a range that contains the source addresses of the visitors that hosts forward.
func checkProxies(cli *cmdclient.Client, proxies []netip.Prefix) error {
	if len(proxies) == 0 {
		return nil
	}
	network, err := cli.API.Network.GetNetwork(cli.Context(), &blixardv1.GetNetworkRequest{Name: vmspec.DefaultNetwork})
	if err != nil {
		return err
	}

	ofHosts := []netip.Prefix{netplan.PublicSources, netplan.PublicSources6}
	for _, text := range []string{network.GetSpec().GetCidr(), network.GetStatus().GetCidr6()} {
		prefix, _ := netip.ParsePrefix(text) // an absent range overlaps nothing
		ofHosts = append(ofHosts, prefix)
	}

	for _, proxy := range proxies {
		if i := slices.IndexFunc(ofHosts, proxy.Overlaps); i >= 0 {
			return &failure.Failure{
				Code: failure.ExitUsage,
				What: fmt.Sprintf("--trusted-proxy %s would let any visitor forge an address", proxy),
				Why:  fmt.Sprintf("the visitors that a host passes on to the ingress get an address in %s", ofHosts[i]),
				Next: "name only the proxy's own address; if the proxy runs on the cluster, add it to the network " + caddy.Network + ", and name that range",
			}
		}
	}
	return nil
}
