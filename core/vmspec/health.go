package vmspec

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	maxProbeInterval  = 3_600_000
	minProbeInterval  = 1_000
	maxProbeTimeout   = 60_000
	minProbeTimeout   = 100
	maxProbeThreshold = 100
	maxProbePath      = 1024

	// Images and Compose files have commands with values outside of the limits above.
	maxCommandTime      = 24 * 3_600_000
	minCommandTime      = 100
	maxCommandThreshold = 1_000_000
)

// CommandCheck returns a health check that runs a command.
func CommandCheck(argv ...string) *blixardv1.Health {
	return &blixardv1.Health{Probe: &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: argv}}}
}

// ImageCheck returns the HEALTHCHECK of an image, with the nearest values that are valid. Times are nanoseconds, and 0 means the default.
func ImageCheck(argv []string, interval, timeout, startPeriod, startInterval int64, retries int) *blixardv1.Health {
	if len(argv) == 0 {
		return nil
	}
	nearest := func(ns int64) *durationpb.Duration {
		if ns <= 0 {
			return nil
		}
		return blixardv1.Milliseconds(uint32(min(max(ns/1e6, minCommandTime), maxCommandTime)))
	}

	h := CommandCheck(argv...)
	h.Interval = nearest(interval)
	h.Timeout = nearest(timeout)
	h.StartPeriod = nearest(startPeriod)
	h.StartInterval = nearest(startInterval)
	h.UnhealthyThreshold = uint32(min(max(retries, 0), maxCommandThreshold))
	return h
}

// inheritHealth returns the health check of a VM from those of its spec and its image. As in Docker, a command
// gets the fields that it lacks from the image.
func inheritHealth(spec, image *blixardv1.Health) *blixardv1.Health {
	if image == nil || spec.GetProbe() != nil && spec.GetCommand() == nil {
		return spec
	}
	h := logv1.Clone(image)
	if spec.GetCommand() != nil {
		h.Probe = nil
	}
	if spec != nil {
		mergeSet(h.ProtoReflect(), logv1.Clone(spec).ProtoReflect())
	}
	return h
}

func checkCommandCheck(field string, h *blixardv1.Health) *logv1.Error {
	for _, f := range []struct {
		field   string
		ms, low uint32
	}{
		{"start_period", h.StartPeriodMs(), 0}, {"interval", h.IntervalMs(), minCommandTime},
		{"timeout", h.TimeoutMs(), minCommandTime}, {"start_interval", h.StartIntervalMs(), minCommandTime},
	} {
		if f.ms != 0 && f.ms < f.low || f.ms > maxCommandTime {
			return durationOutOfRange(field+"."+f.field, f.ms, f.low, maxCommandTime)
		}
	}
	switch {
	case h.HealthyThreshold > maxCommandThreshold:
		return text.Invalid(field+".healthy_threshold", text.OutOfRange, h.HealthyThreshold, 0, maxCommandThreshold)
	case h.UnhealthyThreshold > maxCommandThreshold:
		return text.Invalid(field+".unhealthy_threshold", text.OutOfRange, h.UnhealthyThreshold, 0, maxCommandThreshold)
	case len(h.GetCommand().GetArgv()) == 0:
		return text.Invalid(field+".command.argv", text.ProgramMissing)
	}
	return checkProgramWords(field+".command.argv", h.GetCommand().Argv, nil)
}

func checkHealth(s *blixardv1.VMSpec) *logv1.Error {
	h := s.GetHealth()
	switch {
	case h == nil:
		return nil
	case h.GetCommand() != nil && s.GetProcess() != nil:
		return text.Invalid("spec.health.command", text.AgentNeedsImage)
	case h.GetCommand() != nil:
		return checkCommandCheck("spec.health", h)
	case h.Probe == nil:
		return text.Invalid("spec.health", text.HealthProbeMissing)
	case h.StartIntervalMs() != 0:
		return text.Invalid("spec.health.start_interval", text.HealthNeedsCommand)
	}
	countOutOfRange := func(field string, n, low, high uint32) *logv1.Error {
		return text.Invalid(field, text.OutOfRange, n, low, high)
	}
	interval := cmp.Or(h.IntervalMs(), 10_000)
	for _, f := range []struct {
		field            string
		value, low, high uint32
		refuse           func(field string, value, low, high uint32) *logv1.Error
	}{
		{"start_period", h.StartPeriodMs(), 0, maxProbeInterval, durationOutOfRange},
		{"interval", interval, minProbeInterval, maxProbeInterval, durationOutOfRange},
		{"timeout", cmp.Or(h.TimeoutMs(), minProbeTimeout), minProbeTimeout, min(maxProbeTimeout, interval), durationOutOfRange},
		{"healthy_threshold", h.HealthyThreshold, 0, maxProbeThreshold, countOutOfRange},
		{"unhealthy_threshold", h.UnhealthyThreshold, 0, maxProbeThreshold, countOutOfRange},
	} {
		if f.value < f.low || f.value > f.high {
			return f.refuse("spec.health."+f.field, f.value, f.low, f.high)
		}
	}
	switch p := h.Probe.(type) {
	case *blixardv1.Health_Agent:
		if s.GetProcess() != nil {
			return text.Invalid("spec.health.agent", text.AgentNeedsImage)
		}
	case *blixardv1.Health_Tcp:
		return checkProbeAddress(s, "spec.health.tcp", p.Tcp.GetHost(), p.Tcp.GetPort())
	case *blixardv1.Health_Http:
		if path := p.Http.GetPath(); path != "" && path[0] != '/' || len(path) > maxProbePath ||
			strings.ContainsFunc(path, func(r rune) bool { return r <= ' ' || r >= 0x7f }) {
			return text.Invalid("spec.health.http.path", text.ProbePathInvalid, path)
		}
		if n := p.Http.GetStatus(); n != 0 && (n < 100 || n > 599) {
			return text.Invalid("spec.health.http.status", text.OutOfRange, n, 100, 599)
		}
		return checkProbeAddress(s, "spec.health.http", p.Http.GetHost(), p.Http.GetPort())
	}
	return nil
}

// probesOwnAddress reports whether a spec has a health check that connects to the VM's first address.
func probesOwnAddress(s *blixardv1.VMSpec) bool {
	tcp := s.GetHealth().GetTcp()
	http := s.GetHealth().GetHttp()
	return s.GetProcess() == nil && (tcp != nil || http != nil) && tcp.GetHost()+http.GetHost() == ""
}

func checkProbeAddress(s *blixardv1.VMSpec, field, host string, port uint32) *logv1.Error {
	if port == 0 || port > 65535 {
		return text.Invalid(field+".port", text.OutOfRange, port, 1, 65535)
	}
	if host == "" && (s.GetProcess() != nil || JoinsDefaultNetwork(s) || len(s.NetworkInterfaces()) > 0 && !HasNoNetwork(s)) {
		return nil
	}
	a, err := netip.ParseAddr(host)
	switch {
	case host == "":
		return text.Invalid(field+".port", text.ProbeNeedsNetwork, port)
	case err != nil || a.Zone() != "":
		return text.Invalid(field+".host", text.ProbeAddressInvalid, host)
	case s.GetProcess() != nil || s.GetFlake() != nil: // a process uses the host's addresses, and a flake's networks are not in the spec
		return nil
	case (a.IsLoopback() || a.IsUnspecified()) && !isForwardedHostPort(s, a, port):
		return text.Invalid(field+".host", text.ProbeReachesHost, host, port)
	}
	return nil
}

// isForwardedHostPort reports whether a TCP port at the host's address a is forwarded to the guest.
func isForwardedHostPort(s *blixardv1.VMSpec, a netip.Addr, port uint32) bool {
	return slices.ContainsFunc(s.NetworkInterfaces(), func(i *blixardv1.Interface) bool {
		return slices.ContainsFunc(i.GetPorts(), func(p *blixardv1.PortForward) bool {
			at, err := netip.ParseAddr(p.Address)
			everywhere := err != nil || at.IsUnspecified()
			return p.HostPort <= port && port <= LastPort(HostPorts(p)) && p.Protocol != blixardv1.Protocol_PROTOCOL_UDP &&
				(everywhere && a.Unmap().Is4() || at == a.Unmap())
		})
	})
}

// CompleteHealth fills in the defaults of a spec's health check.
func CompleteHealth(s *blixardv1.VMSpec) {
	h := s.GetHealth()
	if h == nil {
		return
	}
	if h.GetCommand() != nil {
		h.Interval = cmp.Or(h.Interval, blixardv1.Milliseconds(30_000))
		h.Timeout = cmp.Or(h.Timeout, blixardv1.Milliseconds(30_000))
		h.StartInterval = cmp.Or(h.StartInterval, blixardv1.Milliseconds(5_000))
	} else {
		h.StartPeriod = cmp.Or(h.StartPeriod, blixardv1.Milliseconds(30_000))
		h.Interval = cmp.Or(h.Interval, blixardv1.Milliseconds(10_000))
		h.Timeout = cmp.Or(h.Timeout, blixardv1.Milliseconds(min(5_000, h.IntervalMs())))
	}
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
