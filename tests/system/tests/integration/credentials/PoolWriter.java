import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

/** Inserts rows, and prints "ok ROW ISOLATION LOGIN" or "error MESSAGE" for each. Arguments: URL, password. */
public class PoolWriter {
    private static final String INSERT = "INSERT INTO patient (name) VALUES (?) "
            + "RETURNING current_setting('transaction_isolation') || ' ' || session_user";

    public static void main(String[] args) throws InterruptedException {
        int row = 0;
        while (true) {
            try (Connection connection = DriverManager.getConnection(args[0], "app", args[1]);
                    PreparedStatement insert = connection.prepareStatement(INSERT)) {
                connection.setAutoCommit(false);
                connection.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
                // As a pool does, it replaces its connection now and then.
                for (int use = 0; use < 40; use++) {
                    insert.setString(1, Integer.toString(++row));
                    try (ResultSet result = insert.executeQuery()) {
                        result.next();
                        String login = result.getString(1);
                        // So that a transaction is almost always open.
                        Thread.sleep(50);
                        connection.commit();
                        System.out.println("ok " + row + " " + login);
                    }
                }
            } catch (SQLException error) {
                System.out.println("error " + error.getMessage().replace('\n', ' '));
                Thread.sleep(100);
            }
        }
    }
}
