# Monitoring: Prometheus, and Grafana that knows it.
{ config, lib, pkgs, ... }:
let
  inherit (lib) mkOption mkDefault types;
  cfg = config.blixard.profiles.monitoring;
  state = import ../core/state.nix { inherit config lib; } {
    name = "monitoring";
    mountPoint = "/var/lib/monitoring";
    size = 4096;
  };
  secret = "/var/lib/monitoring/grafana-secret";
  password = "/var/lib/monitoring/grafana-password";
in
{
  _class = "nixos";

  options.blixard.profiles.monitoring = {
    enable = mkOption {
      type = types.bool;
      default = true;
      description = "Whether to enable the profile.";
    };
    targets = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "10.0.0.2:9100" ];
      description = "The targets to scrape besides the VM itself, as HOST:PORT.";
    };
    retention = mkOption {
      type = types.str;
      default = "15d";
      description = "How long samples are kept.";
    };
    prometheusPort = mkOption {
      type = types.port;
      default = 9090;
      description = "Port of Prometheus.";
    };
    grafanaPort = mkOption {
      type = types.port;
      default = 3000;
      description = "Port of Grafana. The first password of its user admin is random, and is in the guest's file `${password}`.";
    };
    openFirewall = mkOption {
      type = types.bool;
      default = true;
      description = "Whether the firewall opens the ports of Prometheus and Grafana.";
    };
    volume = state.option;
  };

  config = lib.mkMerge [
    state.config
    (lib.mkIf cfg.enable {
      services.prometheus = {
        enable = mkDefault true;
        port = mkDefault cfg.prometheusPort;
        retentionTime = mkDefault cfg.retention;
        stateDir = mkDefault "monitoring/prometheus";
        exporters.node.enable = mkDefault true;
        scrapeConfigs = [
          {
            job_name = "self";
            static_configs = [ { targets = [ "127.0.0.1:${toString config.services.prometheus.exporters.node.port}" ]; } ];
          }
        ] ++ lib.optional (cfg.targets != [ ]) {
          job_name = "targets";
          static_configs = [ { inherit (cfg) targets; } ];
        };
      };

      services.grafana = {
        enable = mkDefault true;
        dataDir = mkDefault "/var/lib/monitoring/grafana";
        settings = {
          server.http_addr = mkDefault "0.0.0.0";
          server.http_port = mkDefault cfg.grafanaPort;
          analytics.reporting_enabled = mkDefault false;
          # Made at the first boot, below: never in the store.
          security.secret_key = mkDefault "$__file{${secret}}";
          security.admin_password = mkDefault "$__file{${password}}";
        };
        provision.enable = mkDefault true;
        provision.datasources.settings.datasources = [
          {
            name = "Prometheus";
            type = "prometheus";
            url = "http://127.0.0.1:${toString config.services.prometheus.port}";
            isDefault = true;
          }
        ];
      };

      systemd.tmpfiles.rules = [ "d /var/lib/monitoring 0755 root root -" ];
      systemd.services.grafana-secret = {
        description = "Grafana's secret key and first password";
        requiredBy = [ "grafana.service" ];
        before = [ "grafana.service" ];
        unitConfig.RequiresMountsFor = "/var/lib/monitoring";
        serviceConfig.Type = "oneshot";
        path = [ pkgs.openssl pkgs.sqlite ];
        script = ''
          umask 077
          for file in ${secret} ${password}; do
            [ ! -e "$file" ] || continue
            openssl rand -hex 24 >"$file.new"
            chown grafana "$file.new"
            sync "$file.new"
            mv "$file.new" "$file"
          done

          # Grafana reads admin_password only when it creates its database, so an existing one may still accept "admin".
          # A password that a user has chosen has another hash, and stays.
          database=${lib.escapeShellArg config.services.grafana.settings.database.path}
          [ -e "$database" ] || exit 0
          hash_with_salt() {
            openssl kdf -keylen 50 -kdfopt digest:SHA256 -kdfopt iter:10000 -kdfopt "pass:$1" -kdfopt "salt:$salt" PBKDF2 | tr -d ':\n' | tr A-F a-f
          }
          query() { sqlite3 -cmd '.timeout 30000' "$database" "$1"; }
          [ -n "$(query "SELECT name FROM sqlite_master WHERE name = 'user'")" ] || exit 0
          salt=$(query "SELECT salt FROM user WHERE id = 1")
          [ -n "$salt" ] || exit 0
          query "UPDATE user SET password = '$(hash_with_salt "$(<${password})")' WHERE id = 1 AND password = '$(hash_with_salt admin)'"
        '';
      };

      networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall [ cfg.prometheusPort cfg.grafanaPort ];
    })
  ];
}
