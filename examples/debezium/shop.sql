CREATE TABLE products (id serial PRIMARY KEY, name text NOT NULL, stock int NOT NULL);
CREATE TABLE orders (id serial PRIMARY KEY, product int);

-- Debezium's snapshot reads these rows. Nothing changes the last one.
INSERT INTO products (name, stock) VALUES ('kettle', 2), ('lamp', 3), ('chair', 5), ('piano', 0);
INSERT INTO orders (product) VALUES (4);

-- Sells a random product, and replaces it if that was its last item.
CREATE PROCEDURE sell() LANGUAGE plpgsql AS $$
DECLARE
    sold products;
BEGIN
    SELECT * INTO sold FROM products WHERE stock > 0 ORDER BY random() LIMIT 1;
    INSERT INTO orders (product) VALUES (sold.id);
    IF sold.stock > 1 THEN
        UPDATE products SET stock = stock - 1 WHERE id = sold.id;
    ELSE
        DELETE FROM products WHERE id = sold.id;
        INSERT INTO products (name, stock) VALUES (coalesce(sold.name, 'kettle'), 5);
    END IF;
END $$;
