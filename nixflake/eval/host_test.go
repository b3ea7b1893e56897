package eval_test

import (
	"fmt"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// describeHosts returns a line for each finding about the hosts of some queries.
func (m *machine) describeHosts(queries ...*blixardv1.HostQuery) string {
	m.t.Helper()
	result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{OnlySummary: true, HostQueries: queries})
	if err != nil {
		m.t.Fatal(err)
	}

	var text strings.Builder
	for _, host := range result.Summary.HostReport.Hosts {
		fmt.Fprintf(&text, "\n%s on %s", host.Vm, host.Name)
		if host.Error != "" {
			fmt.Fprintf(&text, "\nerror %s", host.Error)
		}
		for _, unit := range host.Settings {
			fmt.Fprintf(&text, "\nsetting %s %v", unit.Name, unit.Options)
		}
		for _, unit := range host.Units {
			fmt.Fprintf(&text, "\nunit %s %v %v", unit.Name, unit.Options, unit.Triggers)
		}
		for _, n := range host.Networks {
			fmt.Fprintf(&text, "\n%s link=%s internal=%t uplink=%s subnet=%s gateway=%s nat=%t", n.Tap, n.Link, n.Internal, n.Uplink, n.Subnet, n.Gateway, n.Nat)
			if n.AttachedBy != "" {
				fmt.Fprintf(&text, "\nattached by %s", n.AttachedBy)
			}
		}
	}
	return text.String()
}

func wantLines(t *testing.T, got, want string) {
	t.Helper()
	if want = strings.ReplaceAll(want, "\t", ""); got != want {
		t.Errorf("got%s\n\nwant%s", got, want)
	}
}

func TestHostUnitsAreThoseThatTheUserHasDefined(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.rack = let
		script = derivation { name = "nightly"; system = "any"; builder = "/bin/sh"; text = "cd /\nsystemctl stop microvm@shop\n"; };
		from = file: value: { inherit file value; };
	in {
		config.microvm.vms.shop.config = vm 1;
		config.fileSystems."/tank/shop".options = [ "x-systemd.required-by=microvm@shop.service" ];
		config.systemd.services.disabled.enable = false;
		options.services.blixard.enable.declarations = [ "/blixard/host/blixard.nix" ];
		options.systemd.timers.definitionsWithLocations = [ (from "/user.nix" { nightly.timerConfig.OnCalendar = "daily"; }) ];
		options.systemd.services.definitionsWithLocations = [
			(from "/user.nix" { "microvm-tap-interfaces@" = { }; "microvm@".serviceConfig.ExecStart = "run"; "microvm@shop".path = throw "slow"; })
			(from "/blixard/host/block.nix" { "microvm@".unitConfig.ConditionPathExists = "!/blocked"; })
			(from "/user.nix" {
				"microvm@".serviceConfig.Restart = { _type = "override"; content = "no"; };
				"microvm@shop" = { _type = "merge"; contents = [
					{ serviceConfig.CPUQuota = "50%"; requires = [ { _type = "if"; condition = true; content = "tank.mount"; } ]; }
					{ _type = "if"; condition = false; content.serviceConfig.Nice = 1; }
				]; };
				"microvm-virtiofsd@shop" = { name, ... }: { environment.NAME = name; };
				"microvm@shop2".serviceConfig.MemoryMax = "1G";
				"microvm@web" = { after = [ "microvm@shop.service" ]; wants = [ "microvm-virtiofsd@%i.service" ]; };
				nightly.serviceConfig.ExecStart = "${script} --all";
				update.script = "microvm -uR shop";
				update-all.script = ''for vm in *; do systemctl restart "microvm@$vm"; done'';
				copy.script = "rsync -a /var/lib/microvms/shop/ backup:";
				other.script = "systemctl restart microvm@shop2 microvm@shop.old microvm@web-$i my-microvm@shop; microvm -u shop2; ls /var/lib/microvms/shop2";
				described.description = "runs after microvm@shop";
				disabled.script = "microvm -uR shop";
			})
		];
	};`)

	query := &blixardv1.HostQuery{Vm: "shop", Attribute: "nixosConfigurations.rack.config.microvm.vms.shop"}
	const want = `
		shop on rack
		setting microvm-virtiofsd@shop.service [environment.NAME]
		setting microvm@.service [serviceConfig.Restart]
		setting microvm@shop.service [requires tank.mount serviceConfig.CPUQuota]
		unit copy.service [script] []
		unit microvm@web.service [after] []
		unit nightly.service [serviceConfig.ExecStart] [nightly.timer]
		unit tank-shop.mount [options] []
		unit update-all.service [script] []
		unit update.service [script] []`
	wantLines(t, m.describeHosts(query), want)
	m.wantEvaluated("at first", "the flake", "the units of rack")
	wantLines(t, m.describeHosts(query), want)
	m.wantEvaluated("with the cache")
}

func TestFailureOfAHostIsAPartOfTheAnswer(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = let host = services: {
		config.microvm.vms = { };
		config.networking.bridges.br0.interfaces = [ "vm-shop" ];
		options.systemd.services.definitionsWithLocations = [ { file = "/user.nix"; value = services; } ];
	}; in {
		aborts = host { backup.script = abort "no key"; };
		throws = host { backup.script = throw "no key"; update.script = "microvm -u shop"; };
	};`)

	taps := []*blixardv1.GuestTap{{Id: "vm-shop"}}
	wantLines(t, m.describeHosts(&blixardv1.HostQuery{Vm: "shop", Taps: taps}), `
		shop on aborts
		error the evaluation of the units of aborts failed: error: evaluation aborted with the following error message: 'no key'
		vm-shop link=br0 internal=true uplink= subnet= gateway= nat=false
		shop on throws
		error the definition of backup.service has an error
		unit update.service [script] []
		vm-shop link=br0 internal=true uplink= subnet= gateway= nat=false`)
}

func TestNetworkOfATapIsReadFromItsHost(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = let
		networkd = networks: { systemd.network = { enable = true; netdevs.br.netdevConfig = { Kind = "bridge"; Name = "br0"; }; inherit networks; }; };
		port = Name: { matchConfig = { inherit Name; }; networkConfig.Bridge = "br0"; };
		gateway = { matchConfig.Name = "br0"; addresses = [ { addressConfig.Address = "10.0.0.1/24"; } ]; networkConfig.IPMasquerade = "ipv4"; };
		withTap = id: { config.config.microvm = { declaredRunner = { }; interfaces = [ { inherit id; type = "tap"; } ]; }; };
	in builtins.mapAttrs (_: config: { config = { microvm.vms = { }; } // config; }) {
		a-nat.networking = {
			bridges.inner.interfaces = [ "vm-app" "vm-db" ];
			interfaces.inner.ipv4.addresses = [ { address = "10.9.0.1"; prefixLength = 24; } ];
			nat = { enable = true; internalInterfaces = [ "inner" ]; };
		};
		b-glob = networkd { a = port "vm-*"; b = gateway; };
		c-lan = networkd { a = port [ "eno1" "vm-*" ]; };
		d-routed = networkd { a = { matchConfig.Name = "vm-app"; address = [ "10.0.0.0/32" ]; routes = [ { Destination = "10.0.0.5/32"; } ]; }; } // {
			networking.nat = { enable = true; internalIPs = [ "10.0.0.0/16" ]; };
		};
		e-port-by-address = networkd { a = port "vm-*"; b = { matchConfig.MACAddress = "02:00:00:00:00:09"; bridge = [ "br0" ]; }; };
		f-first-rule-wins = networkd { a = { matchConfig.Name = "vm-app"; linkConfig.Unmanaged = true; }; b = port "vm-*"; };
		g-other-guest = { networking.bridges.br0.interfaces = [ "vm-app" "wiki" ]; microvm.vms.wiki = withTap "wiki"; };
		h-renamed-card = { networking.bridges.br0.interfaces = [ "vm-app" "lan" ]; microvm.vms.wiki = withTap "wiki"; };
		i-dhcp = networkd { a = port "vm-*"; b = { matchConfig.Name = "br0"; DHCP = "yes"; }; };
	};`)

	wantLines(t, m.describeHosts(&blixardv1.HostQuery{Vm: "app", Taps: []*blixardv1.GuestTap{{Id: "vm-app"}}}), `
		app on a-nat
		vm-app link=inner internal=true uplink= subnet=10.9.0.0/24 gateway=10.9.0.1 nat=true
		app on b-glob
		vm-app link=br0 internal=true uplink= subnet=10.0.0.0/24 gateway=10.0.0.1 nat=true
		app on c-lan
		vm-app link=br0 internal=false uplink=eno1 subnet= gateway= nat=false
		app on d-routed
		vm-app link= internal=true uplink= subnet=10.0.0.0/16 gateway=10.0.0.0 nat=true
		app on e-port-by-address
		vm-app link=br0 internal=false uplink=MACAddress=02:00:00:00:00:09 subnet= gateway= nat=false
		app on f-first-rule-wins
		vm-app link= internal=false uplink= subnet= gateway= nat=false
		app on g-other-guest
		vm-app link=br0 internal=true uplink= subnet= gateway= nat=false
		app on h-renamed-card
		vm-app link=br0 internal=false uplink=lan subnet= gateway= nat=false
		app on i-dhcp
		vm-app link=br0 internal=false uplink= subnet= gateway= nat=false`)

	own := []*blixardv1.GuestTap{{Id: "joined", Link: "br0"}, {Id: "direct", Link: "enp1s0"}}
	wantLines(t, m.describeHosts(&blixardv1.HostQuery{Vm: "app", Node: "b-glob", Taps: own}), `
		app on b-glob
		joined link=br0 internal=true uplink= subnet=10.0.0.0/24 gateway=10.0.0.1 nat=true
		direct link=enp1s0 internal=false uplink=enp1s0 subnet= gateway= nat=false`)
}

func TestUnitAttachesATapThroughAScriptOutsideOfTheStore(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = builtins.mapAttrs (_: command: {
		config.microvm.vms = { };
		config.networking.bridges.inner.interfaces = [ ];
		config.networking.interfaces.inner.ipv4.addresses = [ { address = "10.9.0.1"; prefixLength = 24; } ];
		options.systemd.services.definitionsWithLocations = [
			{ file = "/user.nix"; value.plug = { after = [ "microvm@app.service" ]; serviceConfig.ExecStart = command; }; }
		];
	}) {
		a-tap-first = "bash /etc/plug vm-app inner";
		b-bridge-first = "/etc/plug 'inner' 'vm-app'";
		c-other-tap = "/etc/plug vm-app2 inner";
		d-not-a-bridge = "/etc/plug vm-app up";
		e-filter = "iptables -A FORWARD -i vm-app -o inner -j DROP";
		f-two-commands = "ip link show vm-app\ninner --check";
	};`)

	wantLines(t, m.describeHosts(&blixardv1.HostQuery{Vm: "app", Taps: []*blixardv1.GuestTap{{Id: "vm-app"}}}), `
		app on a-tap-first
		unit plug.service [after] []
		vm-app link=inner internal=true uplink= subnet=10.9.0.0/24 gateway=10.9.0.1 nat=false
		attached by plug.service
		app on b-bridge-first
		unit plug.service [after] []
		vm-app link=inner internal=true uplink= subnet=10.9.0.0/24 gateway=10.9.0.1 nat=false
		attached by plug.service
		app on c-other-tap
		unit plug.service [after] []
		vm-app link= internal=false uplink= subnet= gateway= nat=false
		app on d-not-a-bridge
		unit plug.service [after] []
		vm-app link= internal=false uplink= subnet= gateway= nat=false
		app on e-filter
		unit plug.service [after] []
		vm-app link= internal=false uplink= subnet= gateway= nat=false
		app on f-two-commands
		unit plug.service [after] []
		vm-app link= internal=false uplink= subnet= gateway= nat=false`)
}

func TestHostSelectsTheVMsOfItsAutostart(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = {
		rack.config.microvm = { vms.shop.config = vm 1; autostart = [ "shop" "wiki" ]; };
		attic.config.microvm = { vms = { }; autostart = [ "mail" "foreign" ]; };
		wiki = vm 2;
		mail = vm 3;
	};`)
	selectedBy := func(selection *blixardv1.VMSelection) (names string, _ error) {
		result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{DryRun: true, Selection: selection})
		if err != nil {
			return "", err
		}
		for _, vm := range result.VMs {
			names += vm.Name + " "
		}
		return fmt.Sprint(names, result.Summary.Skipped), nil
	}

	if got, err := selectedBy(&blixardv1.VMSelection{Host: "rack"}); got != "shop wiki []" {
		t.Errorf("rack has %q: %v", got, err)
	}
	_, err := selectedBy(&blixardv1.VMSelection{Host: "attic"})
	wantError(t, err, "microvm.autostart of attic names foreign, and the flake has no such VM")
	if got, err := selectedBy(&blixardv1.VMSelection{Host: "attic", Skip: []string{"foreign"}}); got != "mail [foreign]" {
		t.Errorf("attic has %q: %v", got, err)
	}
	wantLines(t, m.describeHosts(&blixardv1.HostQuery{Vm: "wiki"}), "\nwiki on rack")
}

func TestOnlySearchesForTheHostOfATakeOverOrATap(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = { rack.config.microvm = { vms = { }; autostart = [ "wiki" ]; }; wiki = vm 1; };`)
	for name, test := range map[string]struct {
		query *blixardv1.HostQuery
		hosts int
	}{
		"a plain VM":  {query: &blixardv1.HostQuery{Vm: "wiki"}},
		"a take-over": {query: &blixardv1.HostQuery{Vm: "wiki", Node: "n1"}, hosts: 1},
		"a tap":       {query: &blixardv1.HostQuery{Vm: "wiki", Taps: []*blixardv1.GuestTap{{Id: "vm-wiki"}}}, hosts: 1},
	} {
		result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{
			OnlySummary: true,
			Selection:   &blixardv1.VMSelection{Only: []string{"wiki"}},
			HostQueries: []*blixardv1.HostQuery{test.query},
		})
		if err != nil {
			t.Fatal(err)
		}
		if hosts := result.Summary.HostReport.Hosts; len(hosts) != test.hosts {
			t.Errorf("%s has the hosts %v", name, hosts)
		}
	}
}
