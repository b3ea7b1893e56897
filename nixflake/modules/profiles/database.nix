# A database: PostgreSQL, sized for the VM.
{ config, lib, pkgs, ... }:
let
  inherit (lib) mkOption mkDefault types;
  cfg = config.blixard.profiles.database;
  state = import ../core/state.nix { inherit config lib; } {
    name = "database";
    mountPoint = "/var/lib/postgresql";
    size = 4096;
  };
  memory = config.blixard.vm.memory;
in
{
  _class = "nixos";

  options.blixard.profiles.database = {
    enable = mkOption {
      type = types.bool;
      default = true;
      description = "Whether to enable the profile.";
    };
    package = mkOption {
      type = types.nullOr types.package;
      default = null;
      defaultText = lib.literalExpression "null, which follows system.stateVersion";
      example = lib.literalExpression "pkgs.postgresql_17";
      description = "The package of PostgreSQL. Its data belongs to one major version.";
    };
    databases = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "app" ];
      description = "Databases to create, each with an owner of the same name.";
    };
    passwordFiles = mkOption {
      # A path of Nix would copy the password into the store, which each user can read.
      type = types.attrsOf (types.strMatching "/.*" // { description = "absolute path in the guest, as a string"; });
      default = { };
      example = { app = "/run/secrets/app-password"; };
      description = ''
        For each role, the file of the guest with its password, such as a secret of Blixard, sops-nix or agenix.
        The passwords are set at each start of the server. A role without one can't log in over the network.
      '';
    };
    port = mkOption {
      type = types.port;
      default = 5432;
      description = "Port of the server.";
    };
    allowedNetworks = mkOption {
      type = types.listOf types.str;
      default = [ "10.0.0.0/8" "172.16.0.0/12" "192.168.0.0/16" "fd00::/8" ];
      description = ''
        Who may log in over the network, with a password (SCRAM). With an empty
        list the server listens to the guest alone.
      '';
    };
    openFirewall = mkOption {
      type = types.bool;
      default = true;
      description = "Whether the firewall lets `allowedNetworks` through to the server.";
    };
    backup = mkOption {
      type = types.bool;
      default = false;
      description = "Whether all databases are dumped each night, to `backup` beside the data.";
    };
    volume = state.option;
  };

  config = lib.mkMerge [
    state.config
    (lib.mkIf cfg.enable {
      services.postgresql = {
        enable = mkDefault true;
        package = lib.mkIf (cfg.package != null) cfg.package;
        enableTCPIP = mkDefault (cfg.allowedNetworks != [ ]);
        ensureDatabases = cfg.databases;
        ensureUsers = map (name: { inherit name; ensureDBOwnership = true; }) cfg.databases;
        authentication = lib.concatMapStrings (net: "host all all ${net} scram-sha-256\n") cfg.allowedNetworks;
        settings = {
          port = mkDefault cfg.port;
          password_encryption = mkDefault "scram-sha-256";
          # The manual's rule of thumb.
          shared_buffers = mkDefault "${toString (lib.max 32 (memory / 4))}MB";
          effective_cache_size = mkDefault "${toString (lib.max 64 (memory / 2))}MB";
        };
      };

      systemd.services.postgresql-passwords = lib.mkIf (cfg.passwordFiles != { }) {
        description = "Passwords of PostgreSQL's roles";
        wantedBy = [ "postgresql.service" ];
        partOf = [ "postgresql.service" ];
        # Since NixOS 25.11, the second unit creates the roles, and clients wait for the target.
        after = [ "postgresql.service" "postgresql-setup.service" ];
        before = [ "postgresql.target" ];
        path = [ config.services.postgresql.package pkgs.util-linux ];
        environment.PGPORT = toString config.services.postgresql.settings.port;
        serviceConfig = { Type = "oneshot"; RemainAfterExit = true; };
        script = ''
          set_password() {
            local role=$1 file=$2 password=

            # The secrets of the cluster arrive during the boot. blixard-secrets.service would never start in a VM without any.
            until [ -e "$file" ] || ((SECONDS >= 120)); do sleep 1; done
            [ -e "$file" ] || { echo "$file, the password of $role, does not exist" >&2; exit 1; }
            IFS= read -r password <"$file" || true # the file may lack a final newline
            password=''${password#$'\xef\xbb\xbf'}
            password=''${password%$'\r'}
            [ -n "$password" ] || { echo "the first line of $file, the password of $role, is empty" >&2; exit 1; }

            # psql sends only a hash, so the password is in no log and no command line.
            printf '%s\n' "$password" "$password" |
              setpriv --reuid=postgres --regid=postgres --init-groups psql --no-psqlrc --dbname=postgres --command="\\password \"''${role//\"/\"\"}\""
          }
          cd /
          ${lib.concatLines (lib.mapAttrsToList (role: file: "set_password ${lib.escapeShellArgs [ role file ]}") cfg.passwordFiles)}
        '';
      };

      services.postgresqlBackup = lib.mkIf cfg.backup {
        enable = mkDefault true;
        location = mkDefault "/var/lib/postgresql/backup";
      };

      networking.firewall.allowedTCPPorts = lib.mkIf (cfg.openFirewall && cfg.allowedNetworks != [ ]) [ cfg.port ];
    })
  ];
}
