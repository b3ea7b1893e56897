package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func switchableSpec(system string) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{SharesStore: true, Activation: &blixardv1.MicrovmActivation{Program: system + "-switch"}}
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{StorePath: system, Config: config}}}
}

func TestWhyNoSwitch(t *testing.T) {
	type spec = blixardv1.VMSpec
	const settings = "settings change that apply at a start"
	for _, c := range []struct {
		name   string
		change func(*spec)
		want   string
	}{
		{"another system switches", func(*spec) {}, ""},
		{"another health check switches", func(s *spec) { s.Health = &blixardv1.Health{} }, ""},
		{"a package that is a runner reboots", func(s *spec) { s.GetFlake().Config = nil }, "only a NixOS configuration of a flake can switch"},
		{"a store disk reboots", func(s *spec) { s.GetFlake().Config.SharesStore = false }, "the guest has a store disk"},
		{"another kernel reboots", func(s *spec) { s.GetFlake().Config.Activation.Kernel = "b" }, "the kernel changes"},
		{"another initrd reboots", func(s *spec) { s.GetFlake().Config.Activation.Initrd = "b" }, "the initrd changes"},
		{"a larger imported disk reboots", func(s *spec) { s.GetFlake().Config.DiskBytes++ }, settings},
		{"a new secret reboots", func(s *spec) { s.Secrets = []*blixardv1.SecretMount{{Secret: "smtp"}} }, settings},
		{"the first copies reboot", func(s *spec) { s.Copies = 2 }, settings},
	} {
		t.Run(c.name, func(t *testing.T) {
			next := switchableSpec("/nix/store/b")
			c.change(next)
			if got := text.Sentence(WhyNoSwitch(switchableSpec("/nix/store/a"), next)); got != c.want {
				t.Errorf("the reason is %q, want %q", got, c.want)
			}
		})
	}
}
