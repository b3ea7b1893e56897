package vmspec

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	maxProbeInterval  = 3_600_000
	minProbeInterval  = 1_000
	maxProbeTimeout   = 60_000
	minProbeTimeout   = 100
	maxProbeThreshold = 100
	maxProbePath      = 1024
)

func checkHealth(s *logv1.VMSpec) *logv1.Error {
	h := s.GetHealth()
	if h == nil {
		return nil
	}
	countOutOfRange := func(field string, n, low, high uint32) *logv1.Error {
		return invalidField(field, text.OutOfRange, n, low, high)
	}
	interval := cmp.Or(h.IntervalMs, 10_000)
	for _, f := range []struct {
		field            string
		value, low, high uint32
		refuse           func(field string, value, low, high uint32) *logv1.Error
	}{
		{"start_period_ms", h.StartPeriodMs, 0, maxProbeInterval, durationOutOfRange},
		{"interval_ms", interval, minProbeInterval, maxProbeInterval, durationOutOfRange},
		{"timeout_ms", cmp.Or(h.TimeoutMs, minProbeTimeout), minProbeTimeout, min(maxProbeTimeout, interval), durationOutOfRange},
		{"healthy_threshold", h.HealthyThreshold, 0, maxProbeThreshold, countOutOfRange},
		{"unhealthy_threshold", h.UnhealthyThreshold, 0, maxProbeThreshold, countOutOfRange},
	} {
		if f.value < f.low || f.value > f.high {
			return f.refuse("spec.health."+f.field, f.value, f.low, f.high)
		}
	}
	switch p := h.Probe.(type) {
	case nil:
		return invalidField("spec.health", text.HealthProbeMissing)
	case *logv1.Health_Agent:
		if s.GetProcess() != nil {
			return invalidField("spec.health.agent", text.AgentNeedsImage)
		}
	case *logv1.Health_Tcp:
		return checkProbeAddress(s, "spec.health.tcp", p.Tcp.GetHost(), p.Tcp.GetPort())
	case *logv1.Health_Http:
		if path := p.Http.GetPath(); path != "" && path[0] != '/' || len(path) > maxProbePath ||
			strings.ContainsFunc(path, func(r rune) bool { return r <= ' ' || r >= 0x7f }) {
			return invalidField("spec.health.http.path", text.ProbePathInvalid, path)
		}
		if n := p.Http.GetStatus(); n != 0 && (n < 100 || n > 599) {
			return invalidField("spec.health.http.status", text.OutOfRange, n, 100, 599)
		}
		return checkProbeAddress(s, "spec.health.http", p.Http.GetHost(), p.Http.GetPort())
	}
	return nil
}

// probesOwnAddress reports whether a spec has a health check that connects to the VM's first address.
func probesOwnAddress(s *logv1.VMSpec) bool {
	tcp, http := s.GetHealth().GetTcp(), s.GetHealth().GetHttp()
	return s.GetProcess() == nil && (tcp != nil || http != nil) && tcp.GetHost()+http.GetHost() == ""
}

func checkProbeAddress(s *logv1.VMSpec, field, host string, port uint32) *logv1.Error {
	if port == 0 || port > 65535 {
		return invalidField(field+".port", text.OutOfRange, port, 1, 65535)
	}
	if host == "" && (s.GetProcess() != nil || JoinsDefaultNetwork(s) || len(s.Networks) > 0 && !HasNoNetwork(s)) {
		return nil
	}
	a, err := netip.ParseAddr(host)
	switch {
	case host == "":
		return invalidField(field+".port", text.ProbeNeedsNetwork, port)
	case err != nil || a.Zone() != "":
		return invalidField(field+".host", text.ProbeAddressInvalid, host)
	case s.GetProcess() != nil || s.GetFlake() != nil: // a process uses the host's addresses, and a flake's networks are not in the spec
		return nil
	case (a.IsLoopback() || a.IsUnspecified()) && !isForwardedHostPort(s, a, port):
		return invalidField(field+".host", text.ProbeReachesHost, host, port)
	}
	return nil
}

// isForwardedHostPort reports whether a TCP port at the host's address a is forwarded to the guest.
func isForwardedHostPort(s *logv1.VMSpec, a netip.Addr, port uint32) bool {
	return slices.ContainsFunc(s.GetNetworks(), func(i *logv1.Interface) bool {
		return slices.ContainsFunc(i.GetPorts(), func(p *logv1.PortForward) bool {
			at, err := netip.ParseAddr(p.Address)
			everywhere := err != nil || at.IsUnspecified()
			return p.HostPort <= port && port <= LastPort(HostPorts(p)) && p.Protocol != logv1.Protocol_PROTOCOL_UDP &&
				(everywhere && a.Unmap().Is4() || at == a.Unmap())
		})
	})
}

// CompleteHealth fills in the defaults of a spec's health check.
func CompleteHealth(s *logv1.VMSpec) {
	h := s.GetHealth()
	if h == nil {
		return
	}
	h.StartPeriodMs = cmp.Or(h.StartPeriodMs, 30_000)
	h.IntervalMs = cmp.Or(h.IntervalMs, 10_000)
	h.TimeoutMs = cmp.Or(h.TimeoutMs, min(5_000, h.IntervalMs))
	h.HealthyThreshold = cmp.Or(h.HealthyThreshold, 1)
	h.UnhealthyThreshold = cmp.Or(h.UnhealthyThreshold, 3)
	if p := h.GetHttp(); p != nil {
		p.Path = cmp.Or(p.Path, "/")
	}
	if s.GetProcess() == nil {
		return // a guest is reached through a forwarded port: see vmm
	}
	if p := h.GetTcp(); p != nil {
		p.Host = cmp.Or(p.Host, "127.0.0.1")
	}
	if p := h.GetHttp(); p != nil {
		p.Host = cmp.Or(p.Host, "127.0.0.1")
	}
}
