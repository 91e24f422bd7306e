//! Flags for TLS, authentication and web browsers.

use crate::Kind::{Bool, Path, Text, Unsigned};
use crate::Section::Security;
use crate::{Flag, SECONDS, ignored_flag, renamed_flag, supported_flag};

pub(super) static FLAGS: &[Flag] = &[
    supported_flag(
        Security,
        "initial-root-password-file",
        Path,
        "",
        "File with a password, or a bcrypt hash of one. If authentication is off, the leader gives it to root,\n\
         and turns authentication on. Until then, this member serves no clients. For new and restored clusters.\n\
         The file has one line, which may be the output of htpasswd -nB root. A password in quotes, or with a space\n\
         at either end, is refused; to use such a password, give its hash.",
    ),
    supported_flag(
        Security,
        "require-v2-root",
        Bool,
        "true",
        "While only v2 has users, require its root for snapshots, for the load of `top`, and for changes of members,\n\
         the leader, sites, alarms and v3's users. On bridged keys, v3 clients have the rights of v2's guest.\n\
         With false, anybody can get and change all v2 data through v3.",
    ),
    supported_flag(
        Security,
        "auth-token",
        Text,
        "simple",
        "Token type: simple, or jwt,sign-method=…,pub-key=…,priv-key=…,ttl=… with PEM key files.",
    ),
    supported_flag(
        Security,
        "auth-token-ttl",
        SECONDS,
        "300",
        "Lifetime of a simple token after its last use, in seconds.",
    ),
    supported_flag(
        Security,
        "bcrypt-cost",
        Unsigned,
        "10",
        "bcrypt cost of password hashes, 4 to 31. Each step doubles the time.",
    ),
    supported_flag(
        Security,
        "cert-file",
        Path,
        "",
        "TLS certificate for client connections, followed by its chain, in PEM.",
    ),
    supported_flag(Security, "key-file", Path, "", "Private key of --cert-file, in PEM."),
    supported_flag(
        Security,
        "host-whitelist",
        Text,
        "",
        "The only host names and addresses, without ports, that clients may use in http requests; * accepts all.\n\
         gRPC and https are not checked. If it is empty, programs may use any name. Without users, browsers\n\
         must then use an IP address, localhost, or a host of the member's URLs. Protects against DNS rebinding.",
    ),
    supported_flag(
        Security,
        "cors",
        Text,
        "",
        "Other origins whose web pages may read and change data, as https://host:port; * allows all.\n\
         Only origins that are listed by name may use a browser's client certificate.",
    ),
    supported_flag(
        Security,
        "ui-cert-users",
        Text,
        "",
        "Client certificates with these common names, separated by commas, log in to the web console as that user.\n\
         Others log in with a password. Never list the name of a proxy's certificate.",
    ),
    supported_flag(
        Security,
        "client-cert-auth",
        Bool,
        "false",
        "Require client certificates. With authentication enabled, the common name is the user name.",
    ),
    supported_flag(
        Security,
        "trusted-ca-file",
        Path,
        "",
        "CA certificates, in PEM. If set, clients must present a certificate signed by one of them.",
    ),
    supported_flag(Security, "client-crl-file", Path, "", "Revoked client certificates: CRLs in DER or PEM."),
    supported_flag(
        Security,
        "client-cert-allowed-cn",
        Text,
        "",
        "Accept only client certificates with one of these common names.",
    ),
    supported_flag(
        Security,
        "client-cert-allowed-hostname",
        Text,
        "",
        "Accept only client certificates that are valid for one of these host names.",
    ),
    supported_flag(
        Security,
        "auto-tls",
        Bool,
        "false",
        "Generate a self-signed certificate for client connections if none is given.",
    ),
    ignored_flag(Security, "client-cert-file", Text, "", "the member does not connect to itself"),
    ignored_flag(Security, "client-key-file", Text, "", "the member does not connect to itself"),
    supported_flag(
        Security,
        "peer-cert-file",
        Path,
        "",
        "TLS certificate for peer connections, both incoming and outgoing, in PEM.",
    ),
    supported_flag(Security, "peer-key-file", Path, "", "Private key of --peer-cert-file, in PEM."),
    supported_flag(
        Security,
        "peer-client-cert-auth",
        Bool,
        "false",
        "Require certificates from members that connect.",
    ),
    supported_flag(
        Security,
        "peer-trusted-ca-file",
        Path,
        "",
        "CA certificates, in PEM. If set, members must present a certificate signed by one of them.",
    ),
    supported_flag(Security, "peer-crl-file", Path, "", "Revoked peer certificates: CRLs in DER or PEM."),
    supported_flag(
        Security,
        "peer-cert-allowed-cn",
        Text,
        "",
        "Accept only peer certificates with one of these common names.",
    ),
    supported_flag(
        Security,
        "peer-cert-allowed-hostname",
        Text,
        "",
        "Accept only peer certificates that are valid for one of these host names.",
    ),
    supported_flag(
        Security,
        "peer-auto-tls",
        Bool,
        "false",
        "Generate a self-signed certificate for peer connections if none is given.\n\
         Members then do not verify each other's identity.",
    ),
    supported_flag(
        Security,
        "peer-client-cert-file",
        Path,
        "",
        "TLS certificate for outgoing peer connections. Default: --peer-cert-file.",
    ),
    supported_flag(
        Security,
        "peer-client-key-file",
        Path,
        "",
        "Private key of --peer-client-cert-file, in PEM.",
    ),
    supported_flag(
        Security,
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Do not check that the certificate of a member matches the address that it connects from.",
    ),
    renamed_flag(
        Security,
        "experimental-peer-skip-client-san-verification",
        Bool,
        "false",
        "peer-skip-client-san-verification",
    ),
    supported_flag(
        Security,
        "self-signed-cert-validity",
        Unsigned,
        "1",
        "Validity of generated certificates, in years.",
    ),
    supported_flag(
        Security,
        "cipher-suites",
        Text,
        "",
        "TLS 1.2 cipher suites, by their Go names. Those of TLS 1.3 are always enabled.",
    ),
    supported_flag(Security, "tls-min-version", Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    supported_flag(
        Security,
        "tls-max-version",
        Text,
        "",
        "Maximum TLS version: TLS1.2 or TLS1.3. Default: the newest.",
    ),
    renamed_flag(Security, "ca-file", Path, "", "trusted-ca-file"),
    renamed_flag(Security, "peer-ca-file", Path, "", "peer-trusted-ca-file"),
];
