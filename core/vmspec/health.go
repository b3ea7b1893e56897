package vmspec

import (
	"cmp"
	"math"
	"net/netip"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The limits of health checks. Times are milliseconds.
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

// The defaults of health checks. Times are milliseconds.
const (
	defaultProbeStartPeriod = 30_000
	defaultProbeInterval    = 10_000
	defaultProbeTimeout     = 5_000

	defaultCommandInterval      = 30_000
	defaultCommandTimeout       = 30_000
	defaultCommandStartInterval = 5_000

	defaultHealthyThreshold   = 1
	defaultUnhealthyThreshold = 3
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
		ms := clamp(ns/1e6, minCommandTime, maxCommandTime)
		return blixardv1.Milliseconds(uint32(ms))
	}

	check := CommandCheck(argv...)
	check.Interval = nearest(interval)
	check.Timeout = nearest(timeout)
	check.StartPeriod = nearest(startPeriod)
	check.StartInterval = nearest(startInterval)
	check.UnhealthyThreshold = uint32(clamp(retries, 0, maxCommandThreshold))
	return check
}

// inheritHealth returns the health check of a VM from those of its spec and its image. As in Docker, a command
// gets the fields that it lacks from the image.
func inheritHealth(spec, image *blixardv1.Health) *blixardv1.Health {
	hasOtherProbe := spec.GetProbe() != nil && spec.GetCommand() == nil
	if image == nil || hasOtherProbe {
		return spec
	}

	merged := proto.CloneOf(image)
	if spec.GetCommand() != nil {
		merged.Probe = nil
	}
	if spec != nil {
		mergeSet(merged.ProtoReflect(), proto.CloneOf(spec).ProtoReflect())
	}
	return merged
}

// checkCommandCheck checks a health check that runs a command.
func checkCommandCheck(field string, health *blixardv1.Health) *logv1.Error {
	durations := []struct {
		field   string
		ms, low uint32
	}{
		{"start_period", health.StartPeriodMs(), 0},
		{"interval", health.IntervalMs(), minCommandTime},
		{"timeout", health.TimeoutMs(), minCommandTime},
		{"start_interval", health.StartIntervalMs(), minCommandTime},
	}
	for _, duration := range durations {
		if isSetOutside(duration.ms, duration.low, maxCommandTime) {
			return durationOutOfRange(field+"."+duration.field, duration.ms, duration.low, maxCommandTime)
		}
	}

	argv := health.GetCommand().GetArgv()
	switch {
	case health.HealthyThreshold > maxCommandThreshold:
		return text.Invalid(field+".healthy_threshold", text.OutOfRange, health.HealthyThreshold, 0, maxCommandThreshold)
	case health.UnhealthyThreshold > maxCommandThreshold:
		return text.Invalid(field+".unhealthy_threshold", text.OutOfRange, health.UnhealthyThreshold, 0, maxCommandThreshold)
	case len(argv) == 0:
		return text.Invalid(field+".command.argv", text.ProgramMissing)
	}
	return checkProgramWords(field+".command.argv", argv, nil)
}

func checkHealth(s *blixardv1.VMSpec) *logv1.Error {
	health := s.GetHealth()
	switch {
	case health == nil:
		return nil
	case health.GetCommand() != nil && s.GetProcess() != nil:
		return text.Invalid("spec.health.command", text.AgentNeedsImage)
	case health.GetCommand() != nil:
		return checkCommandCheck("spec.health", health)
	case health.Probe == nil:
		return text.Invalid("spec.health", text.HealthProbeMissing)
	case health.StartIntervalMs() != 0:
		return text.Invalid("spec.health.start_interval", text.HealthNeedsCommand)
	}
	if err := checkProbeLimits(health); err != nil {
		return err
	}

	switch probe := health.Probe.(type) {
	case *blixardv1.Health_Agent:
		if s.GetProcess() != nil {
			return text.Invalid("spec.health.agent", text.AgentNeedsImage)
		}
	case *blixardv1.Health_Tcp:
		return checkProbeAddress(s, "spec.health.tcp", probe.Tcp.GetHost(), probe.Tcp.GetPort())
	case *blixardv1.Health_Http:
		if path := probe.Http.GetPath(); path != "" && !isProbePath(path) {
			return text.Invalid("spec.health.http.path", text.ProbePathInvalid, path)
		}
		if status := probe.Http.GetStatus(); isSetOutside(status, 100, 599) {
			return text.Invalid("spec.health.http.status", text.OutOfRange, status, 100, 599)
		}
		return checkProbeAddress(s, "spec.health.http", probe.Http.GetHost(), probe.Http.GetPort())
	}
	return nil
}

// checkProbeLimits checks the times and the thresholds of a health check that runs no command.
func checkProbeLimits(health *blixardv1.Health) *logv1.Error {
	const field = "spec.health."
	if ms := health.StartPeriodMs(); ms > maxProbeInterval {
		return durationOutOfRange(field+"start_period", ms, 0, maxProbeInterval)
	}
	if ms := health.IntervalMs(); isSetOutside(ms, minProbeInterval, maxProbeInterval) {
		return durationOutOfRange(field+"interval", ms, minProbeInterval, maxProbeInterval)
	}

	interval := cmp.Or(health.IntervalMs(), defaultProbeInterval)
	longestTimeout := min(maxProbeTimeout, interval)
	if ms := health.TimeoutMs(); isSetOutside(ms, minProbeTimeout, longestTimeout) {
		return durationOutOfRange(field+"timeout", ms, minProbeTimeout, longestTimeout)
	}

	if n := health.HealthyThreshold; n > maxProbeThreshold {
		return text.Invalid(field+"healthy_threshold", text.OutOfRange, n, 0, maxProbeThreshold)
	}
	if n := health.UnhealthyThreshold; n > maxProbeThreshold {
		return text.Invalid(field+"unhealthy_threshold", text.OutOfRange, n, 0, maxProbeThreshold)
	}
	return nil
}

func isProbePath(path string) bool {
	return strings.HasPrefix(path, "/") && isToken(path, maxProbePath, visibleRune)
}

// probesOwnAddress reports whether a spec has a health check that connects to the VM's first address.
func probesOwnAddress(s *blixardv1.VMSpec) bool {
	if s.GetProcess() != nil {
		return false
	}
	if tcp := s.GetHealth().GetTcp(); tcp != nil {
		return tcp.Host == ""
	}
	http := s.GetHealth().GetHttp()
	return http != nil && http.Host == ""
}

// checkProbeAddress checks where a health check connects to. An empty host stands for the VM itself.
func checkProbeAddress(s *blixardv1.VMSpec, field, host string, port uint32) *logv1.Error {
	if port == 0 || port > math.MaxUint16 {
		return text.Invalid(field+".port", text.OutOfRange, port, 1, math.MaxUint16)
	}

	if host == "" {
		hasAddress := s.GetProcess() != nil || JoinsDefaultNetwork(s) || namesNetwork(s)
		if !hasAddress {
			return text.Invalid(field+".port", text.ProbeNeedsNetwork, port)
		}
		return nil
	}

	address, err := netip.ParseAddr(host)
	if err != nil || address.Zone() != "" {
		return text.Invalid(field+".host", text.ProbeAddressInvalid, host)
	}

	// A process uses the host's addresses, and a flake's networks are not in the spec.
	if s.GetProcess() != nil || s.GetFlake() != nil {
		return nil
	}
	isOfHost := address.IsLoopback() || address.IsUnspecified()
	if _, isForwarded := ForwardedPort(s, address, port); isOfHost && !isForwarded {
		return text.Invalid(field+".host", text.ProbeReachesHost, host, port)
	}
	return nil
}

// ForwardedPort returns the port of the guest to which a TCP port at an address of the host is forwarded, if any.
func ForwardedPort(s *blixardv1.VMSpec, address netip.Addr, port uint32) (guestPort uint32, ok bool) {
	for _, iface := range s.NetworkInterfaces() {
		for _, forward := range iface.GetPorts() {
			if forwardsTCP(forward, address.Unmap(), port) {
				return forward.GuestPort + port - forward.HostPort, true
			}
		}
	}
	return 0, false
}

// forwardsTCP reports whether a forward takes the TCP connections to a port at an address.
func forwardsTCP(forward *blixardv1.PortForward, address netip.Addr, port uint32) bool {
	hasPort := forward.HostPort <= port && port <= LastPort(HostPorts(forward))
	if !hasPort || forward.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
		return false
	}

	bound, err := netip.ParseAddr(forward.Address)
	isEverywhere := err != nil || bound.IsUnspecified()
	return bound == address || (isEverywhere && address.Is4())
}

// SetHealthDefaults fills in the defaults of a spec's health check.
func SetHealthDefaults(s *blixardv1.VMSpec) {
	health := s.GetHealth()
	if health == nil {
		return
	}

	if health.GetCommand() != nil {
		health.Interval = cmp.Or(health.Interval, blixardv1.Milliseconds(defaultCommandInterval))
		health.Timeout = cmp.Or(health.Timeout, blixardv1.Milliseconds(defaultCommandTimeout))
		health.StartInterval = cmp.Or(health.StartInterval, blixardv1.Milliseconds(defaultCommandStartInterval))
	} else {
		health.StartPeriod = cmp.Or(health.StartPeriod, blixardv1.Milliseconds(defaultProbeStartPeriod))
		health.Interval = cmp.Or(health.Interval, blixardv1.Milliseconds(defaultProbeInterval))
		timeout := min(defaultProbeTimeout, health.IntervalMs())
		health.Timeout = cmp.Or(health.Timeout, blixardv1.Milliseconds(timeout))
	}
	health.HealthyThreshold = cmp.Or(health.HealthyThreshold, defaultHealthyThreshold)
	health.UnhealthyThreshold = cmp.Or(health.UnhealthyThreshold, defaultUnhealthyThreshold)
	if http := health.GetHttp(); http != nil {
		http.Path = cmp.Or(http.Path, "/")
	}

	// Only a process has a default address. Package vmm decides how the host reaches a guest.
	if s.GetProcess() == nil {
		return
	}
	if tcp := health.GetTcp(); tcp != nil {
		tcp.Host = cmp.Or(tcp.Host, "127.0.0.1")
	}
	if http := health.GetHttp(); http != nil {
		http.Host = cmp.Or(http.Host, "127.0.0.1")
	}
}
