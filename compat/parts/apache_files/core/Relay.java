package adapter;

import java.io.*;
import java.net.*;
import java.util.concurrent.Callable;

/**
 * Stands in for a principal builder, with which tests name the users of plain connections. It logs each connection
 * in as its user, and then passes all bytes on unchanged.
 */
class Relay implements Closeable {
    private final ServerSocket listener;

    Relay(int port, Callable<Socket> logIn) throws IOException {
        listener = new ServerSocket(port, 100, InetAddress.getLoopbackAddress());
        inBackground(() -> {
            while (true) {
                Socket client = listener.accept();
                inBackground(() -> serve(client, logIn));
            }
        });
    }

    private static long serve(Socket client, Callable<Socket> logIn) throws Exception {
        try (client; Socket node = logIn.call()) {
            client.setTcpNoDelay(true);
            node.setSoTimeout(0);
            inBackground(() -> {
                try (node) {
                    return client.getInputStream().transferTo(node.getOutputStream());
                }
            });
            return node.getInputStream().transferTo(client.getOutputStream());
        }
    }

    private static void inBackground(Callable<?> work) {
        new Thread(() -> {
            try {
                work.call();
            } catch (SocketException closed) {
                // That is how each of these threads ends.
            } catch (Exception error) {
                error.printStackTrace();
            }
        }).start();
    }

    @Override
    public void close() throws IOException {
        listener.close();
    }
}
