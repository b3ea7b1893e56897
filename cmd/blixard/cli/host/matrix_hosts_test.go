package host

import (
	"os"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// flakeWithHost has a host with Blixard's module, and one guest that only microvm.autostart names.
const flakeWithHost = `{
  inputs.nixpkgs.url = "github:NixOS/nixpkgs";
  inputs.microvm.url = "github:microvm-nix/microvm.nix";
  inputs.blixard.url = "github:blixard/blixard";
  outputs = { nixpkgs, microvm, blixard, ... }:
    let
      systemOf = modules: nixpkgs.lib.nixosSystem {
        modules = modules ++ [ { nixpkgs.hostPlatform = "x86_64-linux"; system.stateVersion = "25.11"; } ];
      };
      cellar = { lib, pkgs, ... }: {
        services.blixard = { enable = true; package = pkgs.hello; };
        microvm.autostart = [ "git" ];
        microvm.vms.git2.config = { };
        systemd.services."microvm@".serviceConfig.RestartSec = lib.mkForce "1min";
        systemd.services."microvm@git".serviceConfig.MemoryMax = "2G";
        systemd.services."microvm@git2".serviceConfig.Nice = 5;
        systemd.services.dump = {
          startAt = "weekly";
          serviceConfig.ExecStart = "${pkgs.writeShellScript "dump" "systemctl stop microvm@git"} --all";
        };
        systemd.mounts = [ { what = "pool/git"; where = "/srv/git"; requiredBy = [ "microvm-virtiofsd@git.service" ]; } ];

        networking.useNetworkd = true;
        networking.bridges.lan.interfaces = [ "enp2s0" "lan-git" ];
        systemd.network.netdevs.dmz.netdevConfig = { Kind = "bridge"; Name = "dmz"; };
        systemd.network.networks = {
          "20-dmz" = { name = "dmz"; address = [ "172.20.0.1/22" ]; networkConfig.IPMasquerade = "ipv4"; };
          "21-guests" = { name = "dmz-*"; bridge = [ "dmz" ]; };
          "30-routed" = { matchConfig.Name = "own-git"; address = [ "10.4.0.0/32" ]; routes = [ { Destination = "10.4.0.7/32"; } ]; };
        };
      };
      git = {
        microvm.interfaces = map (id: { inherit id; type = "tap"; mac = "02:00:00:00:00:07"; }) [ "dmz-git" "lan-git" "own-git" "up-git" ];
        microvm.binScripts.tap-up = nixpkgs.lib.mkAfter "ip link set dev 'up-git' master dmz";
        microvm.hugepageMem = true;
      };
    in {
      # Older versions of microvm.nix export their module in this form, which hides its file.
      nixosConfigurations.cellar = systemOf [ (import "${microvm}/nixos-modules/host") blixard.nixosModules.blixard cellar ];
      nixosConfigurations.git = systemOf [ microvm.nixosModules.microvm git ];
    };
}`

func TestMatrixHostOfAGuest(t *testing.T) {
	dir := lockWithMatrix(t, map[string]string{"flake.nix": flakeWithHost})
	flake, err := eval.Evaluator{Run: eval.Local(os.Getenv("BLIXARD_NIX")), Jobs: 1}.Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	evaluate := func(req *blixardv1.EvaluateFlakeRequest) *eval.Result {
		req.DryRun = true
		result, err := flake.Evaluate(t.Context(), eval.Query{System: "x86_64-linux", Request: req})
		if err != nil {
			t.Fatal(err)
		}
		return result
	}

	vms := evaluate(&blixardv1.EvaluateFlakeRequest{Selection: &blixardv1.VMSelection{Host: "cellar", Skip: []string{"git2"}}}).VMs
	if len(vms) != 1 || !vms[0].NeedsHugePages {
		t.Fatalf("the host has %.2000v", vms)
	}
	queries := []*blixardv1.HostQuery{{Vm: "git", Host: "cellar", Taps: vms[0].Taps}}
	got := evaluate(&blixardv1.EvaluateFlakeRequest{OnlySummary: true, HostQueries: queries}).Summary.HostReport

	want := &blixardv1.HostReport{}
	err = prototext.Unmarshal([]byte(`hosts { vm: "git" name: "cellar"
		settings { name: "microvm@.service" options: "serviceConfig.RestartSec" }
		settings { name: "microvm@git.service" options: "serviceConfig.MemoryMax" }
		units { name: "dump.service" options: "serviceConfig.ExecStart" triggers: "dump.timer" }
		units { name: "srv-git.mount" options: "requiredBy" }
		networks { tap: "dmz-git" link: "dmz" internal: true subnet: "172.20.0.0/22" gateway: "172.20.0.1" nat: true }
		networks { tap: "lan-git" link: "lan" uplink: "enp2s0" }
		networks { tap: "own-git" internal: true subnet: "10.4.0.0/24" gateway: "10.4.0.0" }
		networks { tap: "up-git" link: "dmz" internal: true subnet: "172.20.0.0/22" gateway: "172.20.0.1" nat: true } }`), want)
	if err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v\nwant %v (%v)", got, want, err)
	}
}
