<?xml version="1.0" encoding="utf-8"?>
<zone target="ACCEPT">
  <short>Blixard</short>
  <description>The taps of VMs, and the tunnel between hosts. Blixard's own nftables table filters their packets.</description>
  <interface name="blx+"/>
</zone>
