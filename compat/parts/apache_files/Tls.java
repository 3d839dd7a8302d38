package adapter;

import java.nio.file.*;
import java.security.KeyStore;
import java.security.cert.*;
import java.util.*;
import javax.net.SocketFactory;
import javax.net.ssl.*;
import org.apache.kafka.common.config.*;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;

/** Turns a broker's Java keystores into PEM files. */
class Tls {
    static Map<String, Object> settings(Map<?, ?> configs) throws Exception {
        if (!String.valueOf(configs.get("listeners")).contains("SSL:")) return Map.of();
        var parsed = new AbstractConfig(new ConfigDef().withClientSslSupport(), configs, false);
        var stores = new DefaultSslEngineFactory();
        stores.configure(parsed.values());
        KeyStore own = stores.keystore();
        var password = parsed.getPassword("ssl.key.password");
        var key = own.getKey(own.aliases().nextElement(), password == null ? null : password.value().toCharArray());

        var settings = new HashMap<String, Object>();
        settings.put("ENABLE_TLS", true);
        settings.put("TLS_KEYFILE", write(pem("PRIVATE KEY", key.getEncoded())));
        settings.put("TLS_CERTFILE", write(certificates(own)));
        if ("required".equals(configs.get("ssl.client.auth"))) {
            settings.put("TLS_CACERTFILE", write(certificates(stores.truststore())));
            settings.put("TLS_VERIFY", "verify_peer");
            settings.put("MTLS_AUTH", true);
        }
        return settings;
    }

    /** For the adapter's own connections to the first port of a node with these settings. */
    static SocketFactory sockets(Map<String, Object> settings) throws Exception {
        if (Boolean.FALSE.equals(settings.get("KAFKA_TLS"))) return SocketFactory.getDefault();
        if (!(settings.get("TLS_CERTFILE") instanceof Path file)) return SocketFactory.getDefault();
        var trusted = KeyStore.getInstance("JKS");
        trusted.load(null);
        try (var input = Files.newInputStream(file)) {
            trusted.setCertificateEntry("node", CertificateFactory.getInstance("X.509").generateCertificate(input));
        }
        var managers = TrustManagerFactory.getInstance("PKIX");
        managers.init(trusted);
        var context = SSLContext.getInstance("TLS");
        context.init(null, managers.getTrustManagers(), null);
        return context.getSocketFactory();
    }

    private static String certificates(KeyStore store) throws Exception {
        var text = new StringBuilder();
        for (String alias : Collections.list(store.aliases())) {
            text.append(pem("CERTIFICATE", store.getCertificate(alias).getEncoded()));
        }
        return text.toString();
    }

    private static String pem(String label, byte[] bytes) {
        String body = Base64.getMimeEncoder(64, new byte[] {'\n'}).encodeToString(bytes);
        return "-----BEGIN " + label + "-----\n" + body + "\n-----END " + label + "-----\n";
    }

    private static Path write(String text) throws Exception {
        return Files.writeString(Files.createTempFile("tls", ".pem"), text);
    }
}
