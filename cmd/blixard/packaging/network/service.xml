<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Blixard</short>
  <description>The API of a node (TCP), and WireGuard between hosts (UDP).</description>
  <port protocol="tcp" port="7946"/>
  <port protocol="udp" port="7946"/>
</service>
