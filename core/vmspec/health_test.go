package vmspec

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestHealthCheckHasLimits(t *testing.T) {
	f := vmForm(t, ".health", image+"health {agent {} %s}")
	f.subForm(".start_period", "start_period: %dms").wantRange(text.DurationOutOfRange, 0, 3600000)
	f.subForm(".interval", "interval: %dms").wantRange(text.DurationOutOfRange, 1000, 3600000)
	f.subForm(".healthy_threshold", "healthy_threshold: %d").wantRange(text.OutOfRange, 0, 100)
	f.subForm(".unhealthy_threshold", "unhealthy_threshold: %d").wantRange(text.OutOfRange, 0, 100)
	for interval, most := range map[string]int64{"": 10000, "interval: 2000ms": 2000, "interval: 90000ms": 60000} {
		f.subForm(".timeout", "timeout: %dms "+interval).wantRange(text.DurationOutOfRange, 100, most)
	}
}

func TestHealthCheckNeedsUsableProbe(t *testing.T) {
	f := vmForm(t, ".health", process+"health {%s}")
	f.wantValid("process {}")
	f.wantError("", text.HealthProbeMissing)
	f.subForm(".http.path", "http {port: 80 path: %q}").wantSyntax(text.ProbePathInvalid, `(/[!-~]*)?`, 1024, "/up")
	f.subForm(".http.status", "http {port: 80 status: %d}").wantRange(text.OutOfRange, 100, 599)
	f.subForm(".http.port", "http {port: %d}").wantPositive(text.OutOfRange, 65535)
	f.subForm(".tcp.port", "tcp {port: %d}").wantPositive(text.OutOfRange, 65535)

	spec := parseSpec(t, process+"health {}")
	spec.Health.Probe = &blixardv1.Health_Agent{} // without a message, so that no capability is required
	wantEqual(t, ValidateVM("web", spec), text.Invalid("spec.health.agent", text.AgentNeedsImage))
}

func TestProbeAddressMustReachGuest(t *testing.T) {
	const forwards = image + `interfaces {ports: [
		{host_port: 8080 guest_port: 80}, {host_port: 8081 guest_port: 81 address: "0.0.0.0"},
		{host_port: 8082 guest_port: 82 address: "127.0.0.2"}, {host_port: 8053 guest_port: 53 protocol: PROTOCOL_UDP}]}`
	for _, c := range []struct {
		spec, host string
		port       int
		reason     *text.Template
	}{
		{process, "127.0.0.1", 80, nil},
		{process, "localhost", 80, text.ProbeAddressInvalid},
		{flake, "127.0.0.1", 80, nil},
		{image, "10.1.0.5", 80, nil},
		{image, "fe80::1%eth0", 80, text.ProbeAddressInvalid},
		{image, "0.0.0.0", 80, text.ProbeReachesHost},
		{forwards, "", 80, nil},
		{image, "", 80, nil},
		{image + `interfaces {network: "none"}`, "", 80, text.ProbeNeedsNetwork},
		{flake, "", 80, text.ProbeNeedsNetwork},
		{forwards, "127.0.0.1", 80, text.ProbeReachesHost},
		{forwards, "127.0.0.1", 8080, nil},
		{forwards, "127.0.0.1", 8081, nil},
		{forwards, "127.0.0.2", 8082, nil},
		{forwards, "127.0.0.1", 8082, text.ProbeReachesHost},
		{forwards, "127.0.0.1", 8053, text.ProbeReachesHost},
		{forwards, "::1", 8080, text.ProbeReachesHost},
	} {
		for _, probe := range []string{"tcp", "http"} {
			field := ".host"
			if c.reason == text.ProbeNeedsNetwork {
				field = ".port"
			}
			f := vmForm(t, ".health."+probe+field, fmt.Sprintf("%s health {%s {port: %d host: %%q}}", c.spec, probe, c.port))
			switch c.reason {
			case nil:
				f.wantValid(c.host)
			case text.ProbeAddressInvalid:
				f.wantInvalid(c.reason, c.host)
			case text.ProbeNeedsNetwork:
				f.wantError(c.host, c.reason, c.port)
			default:
				f.wantError(c.host, c.reason, c.host, c.port)
			}
		}
	}
}
