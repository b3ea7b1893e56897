package ingress

import (
	"fmt"
	"net/netip"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/caddy"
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

	for _, text := range []string{network.GetSpec().GetCidr(), network.GetStatus().GetCidr6()} {
		ofHosts, _ := netip.ParsePrefix(text) // an absent range overlaps nothing
		for _, proxy := range proxies {
			if proxy.Overlaps(ofHosts) {
				return &failure.Failure{
					Code: failure.ExitUsage,
					What: fmt.Sprintf("--trusted-proxy %s would let any visitor forge an address", proxy),
					Why:  fmt.Sprintf("all visitors that a host passes on to the ingress have an address in %s, the network %s", ofHosts, network.Name),
					Next: "name only the proxy's own address; if the proxy runs on the cluster, add it to the network " + caddy.Network + ", and name that range",
				}
			}
		}
	}
	return nil
}
