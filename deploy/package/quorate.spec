# Packs the files that scripts/package has staged. That script defines the macros `stage` and `quorate_*`.

# The program is already stripped, and its debug symbols are staged.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global __requires_exclude_from ^/usr/(share/doc|lib/debug)/
%global __provides_exclude_from ^/usr/lib/debug/

Name: quorate
Version: %{quorate_version}
Release: %{quorate_release}
Summary: Automatic failover for MySQL and MariaDB replication
License: Apache-2.0
Requires(pre): /usr/sbin/groupadd
Requires(pre): /usr/sbin/useradd
Requires: /usr/bin/kill
Recommends: ca-certificates
Provides: user(quorate)
Provides: group(quorate)

%description
Quorate nodes form a Raft group that watches replication clusters, and promote
a replica when a primary fails. One program is the node, the command line and
a proxy that routes connections to the current primary.

%package orchestrator
Summary: The command line of orchestrator, served by Quorate
BuildArch: noarch
Requires: quorate >= %{version}-%{release}
Conflicts: orchestrator
Conflicts: orchestrator-cli
Conflicts: orchestrator-client

%description orchestrator
The commands orchestrator and orchestrator-client, as links to Quorate, for
scripts that were written for orchestrator.

%package debuginfo
Summary: Debug symbols for quorate
Requires: quorate = %{version}-%{release}

%description debuginfo
The symbols and line tables that debuggers and profilers need for Quorate.

%install
mkdir -p %{buildroot}
cp -a "%{stage}"/quorate/. "%{stage}"/quorate-orchestrator/. "%{stage}"/quorate-dbgsym/. %{buildroot}
mkdir -p %{buildroot}/etc/quorate/conf.d %{buildroot}/var/lib/quorate %{buildroot}/usr/share/licenses/quorate
mv %{buildroot}/usr/share/doc/quorate/THIRD-PARTY-NOTICES* %{buildroot}/usr/share/licenses/quorate
cp %{buildroot}/usr/share/doc/quorate/LICENSE %{buildroot}/usr/share/licenses/quorate

%pre
getent group quorate >/dev/null || groupadd --system quorate
getent passwd quorate >/dev/null ||
  useradd --system --gid quorate --home-dir /var/lib/quorate --shell /sbin/nologin --comment Quorate quorate

%post
# No unit is enabled, started or restarted: a new node has no configuration yet, and the nodes of a group must be
# restarted one at a time.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  for unit in quorate quorate-proxy; do
    if systemctl is-active --quiet "$unit.service"; then
      echo "$unit.service still runs the previous version. Restart it on one host at"
      echo "a time: systemctl restart $unit"
    fi
  done
fi

%preun
if [ "$1" = 0 ]; then
  if [ -d /run/systemd/system ]; then
    systemctl stop quorate.service quorate-proxy.service || true
  fi
  if command -v systemctl >/dev/null; then
    systemctl --no-reload --quiet disable quorate.service quorate-proxy.service || true
  fi
fi

%postun
if [ "$1" = 0 ]; then
  if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
  fi
  for directory in /etc/quorate /var/lib/quorate; do
    if [ -d "$directory" ]; then
      echo "Kept $directory, which is not empty."
    fi
  done
fi

%files
/usr/bin/quorate
/usr/lib/systemd/system/quorate.service
/usr/lib/systemd/system/quorate-proxy.service
/usr/share/bash-completion/completions/quorate
/usr/share/fish/vendor_completions.d/quorate.fish
/usr/share/quorate
/usr/share/zsh/site-functions/_quorate
%doc /usr/share/man/man1/quorate*.1.gz
%doc /usr/share/doc/quorate
%license /usr/share/licenses/quorate
%dir %attr(750, root, quorate) /etc/quorate
%dir %attr(750, root, quorate) /etc/quorate/conf.d
%dir %attr(700, quorate, quorate) /var/lib/quorate

%files orchestrator
/usr/bin/orchestrator
/usr/bin/orchestrator-client

%files debuginfo
/usr/lib/debug/.build-id/*/*.debug

%changelog
* %{quorate_date} %{packager} - %{version}-%{release}
- See /usr/share/doc/quorate/CHANGELOG.md.
